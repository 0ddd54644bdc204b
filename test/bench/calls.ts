/**
 * `npm run bench -- calls` compares cachemesh with other caches in one run on one machine. Every figure is the median of
 * interleaved rounds. The output also says how it was measured, and which contenders were left out.
 *
 * The processes import the built package, as applications do. Its speed differs from that of the modules in `lib`.
 *
 *     npm run bench -- calls                                everything, 10 minutes
 *     npm run bench -- calls --only tls,near --rounds 9
 *     npm run bench -- calls --quick --json bench.json
 */
import { writeFileSync } from 'node:fs'
import { benchOptions } from './options.ts'
import { Processes } from './processes.ts'
import { jsonOf, machineLine, printLine, type SectionReport, tableOf } from './report.ts'
import { measured } from './sections.ts'

const options = benchOptions()

const machine = machineLine()
printLine(machine)
printLine(
  `Medians of ${options.rounds} interleaved rounds of ${options.sliceMs} ms. All processes run on this machine.`
)
printLine(`A value over the network has about ${options.valueBytes} bytes.`)

const processes = new Processes()
const leftOut: string[] = []
const reports: SectionReport[] = []
for (const section of options.sections) {
  // Each section starts new processes, so that a full heap does not slow down the next one.
  const result = await measured(section, options, processes, leftOut)
  await processes.endAll()
  reports.push(result)
  printLine(`\n${section}: ${result.about}`)
  for (const each of result.cases) printLine(`\n${tableOf(each)}`)
  for (const note of result.notes) printLine(`  ${note}`)
}
if (leftOut.length > 0) printLine(`\nLeft out: ${leftOut.join('; ')}.`)
if (options.json !== undefined) {
  const { rounds, sliceMs, valueBytes } = options
  writeFileSync(options.json, jsonOf(reports, { machine, rounds, sliceMs, valueBytes, leftOut }))
  printLine(`\nWritten to ${options.json}.`)
}
process.exit()
