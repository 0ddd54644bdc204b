/** The options of `npm run bench -- replay`. */
import { resolve } from 'node:path'
import { commandLine, namesOption, numberOption, refuse } from '../../support/command-line.ts'
import { isInstalled } from '../processes.ts'

const SYSTEMS = ['cachemesh', 'redis'] as const

export interface ReplayOptions {
  readonly path: string
  readonly readsMax: number
  readonly readsPerS: number
  readonly members: number
  /** The memory of each contender, given the bytes of all distinct values in the trace. */
  readonly memoryBytes: (valueBytes: number) => number
  readonly systems: readonly (typeof SYSTEMS)[number][]
  readonly json: string | undefined
}

const USAGE = `Usage: npm run bench -- replay FILE [options]
  FILE          CSV or CSV.gz with one read per line. Its header names the columns: key, and optionally cache, bytes, loadMs
  --memory N    for all processes together: a share of the distinct values like 30% (the default), or a size like 64mb
  --reads N     replay only the first N reads (200000)
  --rate N      reads per second (2000); Redis runs in real time
  --members N   members of the mesh (4)
  --only NAME   ${SYSTEMS.join(' or ')}
  --json FILE   also write the figures to this file`

export function replayOptions(): ReplayOptions {
  const [file, ...args] = process.argv.slice(2)
  if (file === undefined || file.startsWith('--')) refuse(`Expected the name of a trace file first.\n${USAGE}`)
  const given = commandLine(
    {
      memory: { type: 'string', default: '30%' },
      reads: { type: 'string', default: '200000' },
      rate: { type: 'string', default: '2000' },
      members: { type: 'string', default: '4' },
      only: { type: 'string' },
      json: { type: 'string' }
    },
    USAGE,
    args
  )
  return {
    // npm runs a script in the root of the package, and tells it where the user was.
    path: resolve(process.env.INIT_CWD ?? '', file),
    readsMax: numberOption('reads', given.reads, { min: 1, max: 10_000_000 }, USAGE),
    readsPerS: numberOption('rate', given.rate, { min: 100, max: 20_000 }, USAGE),
    members: membersOf(given.members),
    memoryBytes: memoryOf(given.memory),
    systems: systemsOf(given.only),
    json: given.json
  }
}

function membersOf(text: string): number {
  const members = numberOption('members', text, { min: 1, max: 64 }, USAGE)
  return Number.isInteger(members)
    ? members
    : refuse(`Expected --members to be a whole number, got '${text}'.\n${USAGE}`)
}

function memoryOf(text: string): ReplayOptions['memoryBytes'] {
  const [, amount, unit] = /^(\d+(?:\.\d+)?)(%|mb)$/.exec(text) ?? []
  if (unit === undefined) refuse(`Expected --memory like 30% or 64mb, got '${text}'.\n${USAGE}`)
  return valueBytes => Number(amount) * (unit === '%' ? valueBytes / 100 : 1_024 ** 2)
}

function systemsOf(only: string | undefined): ReplayOptions['systems'] {
  const systems = namesOption('only', only, SYSTEMS, USAGE)
  if (!systems.includes('redis') || isInstalled('redis-server')) return systems
  return refuse('Expected redis-server on the PATH. Install it, or run with --only cachemesh.')
}
