/**
 * `npm run bench -- scale` shows what each member of a large mesh does for a crash, a join and a deploy, and whether callers
 * notice. The members run in the simulator (`../support/large-mesh.ts`). The exit code is 1 if a read fails or calls the origin.
 *
 *     npm run bench -- scale                   10, 30 and 100 members, some minutes
 *     npm run bench -- scale --members 300
 *
 * Times in seconds are virtual. CPU time is that of this process, so it includes the simulator. It lacks sockets,
 * and the tables that simulated members share.
 */

import { commandLine, numberOption } from '../support/command-line.ts'
import { EVENTS, type EventName, LargeMesh } from '../support/large-mesh.ts'
import { checkLimit, reportLimits } from './bounds.ts'
import { printLine } from './report.ts'

const USAGE = 'Known are --members N[,N] (10,30,100) and --seed N (1).'
const COLUMNS = ['', 'seconds', 'frames', 'KB', 'tables', 'CPU ms', 'failed reads', 'origin calls']
const COLUMN_WIDTH = 14

const options = commandLine(
  { members: { type: 'string', default: '10,30,100' }, seed: { type: 'string', default: '1' } },
  USAGE
)
const sizes = options.members.split(',').map(text => numberOption('members', text, { min: 6, max: 1_000 }, USAGE))
const seed = numberOption('seed', options.seed, { min: 0, max: Number.MAX_SAFE_INTEGER }, USAGE)

/** Prints the line of an event, and returns the number of reads that were harmed. */
async function measure(mesh: LargeMesh, size: number, event: EventName): Promise<number> {
  await mesh.approach(event)
  const before = mesh.work
  const processorBefore = process.cpuUsage()
  await mesh.play(event)
  const after = mesh.work
  const { user, system } = process.cpuUsage(processorBefore)
  const { failedReads, originCalls } = await mesh.harm()
  const sums = [after.frames - before.frames, (after.bytes - before.bytes) / 1_000, after.tables - before.tables]
  const ofEach = [...sums, (user + system) / 1_000].map(sum => sum / size)
  const figures = [(after.virtualMs - before.virtualMs) / 1_000, ...ofEach].map(figure => figure.toFixed(1))
  printRow([event, ...figures, `${failedReads.length}`, `${originCalls.length}`])
  return failedReads.length + originCalls.length
}

function printRow([name = '', ...cells]: readonly string[]): void {
  printLine(`  ${name.padEnd(COLUMN_WIDTH)}${cells.map(cell => cell.padStart(COLUMN_WIDTH)).join('')}`)
}

for (const size of sizes) {
  printLine(`\n${size} members. Frames, bytes, tables and CPU time are those of one member.`)
  printRow(COLUMNS)
  const mesh = new LargeMesh(size, seed)
  let harmed = 0
  for (const event of EVENTS) harmed += await measure(mesh, size, event)
  checkLimit('failed reads and origin calls', harmed, 0)
}
reportLimits()
