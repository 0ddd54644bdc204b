/**
 * `npm run fuzz` gives hostile inputs to everything that reads data of others. The same seed gives the same inputs. A
 * failure is printed with the command that repeats it.
 *
 *     npm run fuzz                                          100,000 inputs with a new seed
 *     npm run fuzz -- --inputs 1000000 --seed 7 --only frame,member
 *     npm run fuzz -- --replay key:7300                     one input again
 *
 * The fuzzer has its own build. The build of the package bundles libp2p and some adapters into one file.
 */
import { commandLine, namesOption, numberOption, refuse } from '../../support/command-line.ts'
import { CAMPAIGNS, type Campaign, replay, type Tally } from './run.ts'

const NAMES = CAMPAIGNS.map(({ name }) => name)
const USAGE = `Known are --inputs N, --seed TEXT, --only NAME[,NAME] (${NAMES.join(', ')}) and --replay NAME:HEX.`

function printLine(line: string): void {
  process.stdout.write(`${line}\n`)
}

function report({ decoder, inputs, accepted, refused, seconds }: Tally): void {
  const rate = Math.round(inputs / seconds).toLocaleString('en')
  printLine(
    `  ${decoder.padEnd(9)} ${`${inputs}`.padStart(8)} inputs  ${`${accepted}`.padStart(8)} accepted  ` +
      `${`${refused}`.padStart(8)} refused  ${rate.padStart(8)}/s`
  )
}

function reportFailure(campaign: Campaign, { inputs, failure }: Tally, seed: string): void {
  if (failure === undefined) return
  const hex = Buffer.from(failure.input).toString('hex')
  const command = campaign.isReplayable
    ? `npm run fuzz -- --replay ${campaign.name}:${hex}`
    : `npm run fuzz -- --seed ${seed} --only ${campaign.name} --inputs ${inputs}`
  printLine(
    `\n${campaign.name} failed on input ${inputs} of seed ${seed}: ${failure.error.stack ?? failure.error.message}`
  )
  printLine(`\n  input:  ${hex}\n  repeat: ${command}`)
}

async function repeat(input: string): Promise<void> {
  const [name = '', hex = ''] = input.split(':')
  if (!/^([0-9a-f]{2})*$/i.test(hex)) refuse(`Expected --replay NAME:HEX, got '${input}'.\n${USAGE}`)
  printLine(`${name}: ${await replay(name, Uint8Array.from(Buffer.from(hex, 'hex')))}`)
}

const options = commandLine(
  {
    inputs: { type: 'string', default: '100000' },
    seed: { type: 'string', default: `${Date.now()}` },
    only: { type: 'string' },
    replay: { type: 'string' }
  },
  USAGE
)
if (options.replay !== undefined) {
  await repeat(options.replay)
  process.exit()
}
const { seed } = options
const inputs = numberOption('inputs', options.inputs, { min: 1, max: 1e9 }, USAGE)
const names = namesOption('only', options.only, NAMES, USAGE)
const campaigns = CAMPAIGNS.filter(({ name }) => names.includes(name))
printLine(`seed ${seed}`)
const shares = campaigns.reduce((sum, { share }) => sum + share, 0)
const beganMs = performance.now()
let done = 0
let failed = 0
for (const campaign of campaigns) {
  const tally = await campaign.run(seed, Math.ceil((inputs * campaign.share) / shares))
  report(tally)
  reportFailure(campaign, tally, seed)
  done += tally.inputs
  if (tally.failure !== undefined) failed++
}
const seconds = (performance.now() - beganMs) / 1_000
printLine(`${done} inputs in ${seconds.toFixed(1)} s, ${Math.round(done / seconds)} a second, seed ${seed}`)
printLine(failed === 0 ? 'no failures' : `${failed} of ${campaigns.length} campaigns have failed`)
process.exitCode = failed === 0 ? 0 : 1
