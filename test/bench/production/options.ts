/** The options of `npm run bench -- production`. */
import { POSTGRES_BIN } from '../../e2e/postgres/postgres-server.ts'
import { commandLine, integerOption, namesOption, numberOption, refuse } from '../../support/command-line.ts'
import { isInstalled } from '../processes.ts'

export const CONTENDERS = ['cachemesh', 'ioredis', 'bentocache'] as const
export type ContenderName = (typeof CONTENDERS)[number]

const PHASES = ['cold', 'empty', 'warm', 'deploy', 'after'] as const
export type Phase = (typeof PHASES)[number]

export interface ProductionOptions {
  readonly contenders: readonly ContenderName[]
  readonly phases: readonly Phase[]
  readonly roundTripsMs: readonly number[]
  /** How often everything is repeated with new processes. */
  readonly runs: number
  readonly members: number
  readonly keys: number
  /** Without it, the benchmark chooses a rate. */
  readonly requestsPerS: number | undefined
  /** The share of deletes among all cache calls. */
  readonly writeShare: number
  readonly warmUpMs: number
  readonly rounds: number
  /** The length of the phases cold and empty. A cache fills and V8 optimizes with each request, not with time. */
  readonly coldRequests: number
  /** The measured time of each warm round, and of the phase after the deploy. */
  readonly measureMs: number
  /** From the end of the deploy to the start of the phase after it. */
  readonly settleMs: number
  /** Whether the new members of a deploy accept requests without waiting for `mesh.ready`. */
  readonly skipsReady: boolean
  readonly json: string | undefined
  readonly chart: string | undefined
}

/** With more processes, the pools of three contenders would exceed the 100 connections that PostgreSQL allows. */
const MEMBERS = { min: 2, max: 7 }

const USAGE = `Usage: npm run bench -- production [options]
  --only NAME[,NAME]    ${CONTENDERS.join(', ')} (all)
  --phases NAME[,NAME]  ${PHASES.join(', ')} (all)
  --rtt MS[,MS]         round trips of the network; all phases run at each (0.5,2)
  --runs N              repeat everything with new processes, and print the median and the range (1)
  --members N           HTTP servers (4)
  --keys N              rows in the database (50000)
  --rate N              requests a second, to all servers together (chosen so that the cores are not saturated)
  --writes SHARE        the share of deletes among all cache calls (0.003)
  --warm SECONDS        of full load for each contender before the phases empty and warm, while V8 compiles (10)
  --rounds N            turns of each contender in the warm phase (3)
  --requests N          measured in the phases cold and empty (400)
  --seconds N           measured in each warm turn, and in the phase after (4)
  --settle SECONDS      from the end of the deploy to the phase after it (10)
  --skip-ready          new members accept requests without waiting for mesh.ready({ warm: 0.9 })
  --json FILE           also write the figures to this file
  --chart FILE          also draw the median latencies into this SVG file`

export function productionOptions(): ProductionOptions {
  const text = { type: 'string' } as const
  const given = commandLine(
    {
      only: text,
      phases: text,
      rtt: { ...text, default: '0.5,2' },
      runs: { ...text, default: '1' },
      members: { ...text, default: '4' },
      keys: { ...text, default: '50000' },
      rate: text,
      writes: { ...text, default: '0.003' },
      warm: { ...text, default: '10' },
      rounds: { ...text, default: '3' },
      requests: { ...text, default: '400' },
      seconds: { ...text, default: '4' },
      settle: { ...text, default: '10' },
      'skip-ready': { type: 'boolean', default: false },
      json: text,
      chart: text
    },
    USAGE
  )
  const options = {
    contenders: namesOption('only', given.only, CONTENDERS, USAGE),
    phases: namesOption('phases', given.phases, PHASES, USAGE),
    roundTripsMs: given.rtt.split(',').map(each => numberOption('rtt', each, { min: 0, max: 20 }, USAGE)),
    runs: integerOption('runs', given.runs, { min: 1, max: 100 }, USAGE),
    members: integerOption('members', given.members, MEMBERS, USAGE),
    keys: integerOption('keys', given.keys, { min: 1, max: 200_000 }, USAGE),
    requestsPerS:
      given.rate === undefined ? undefined : numberOption('rate', given.rate, { min: 1, max: 5_000 }, USAGE),
    writeShare: numberOption('writes', given.writes, { min: 0, max: 0.5 }, USAGE),
    warmUpMs: 1_000 * numberOption('warm', given.warm, { min: 0, max: 300 }, USAGE),
    rounds: integerOption('rounds', given.rounds, { min: 1, max: 100 }, USAGE),
    coldRequests: integerOption('requests', given.requests, { min: 1, max: 100_000 }, USAGE),
    measureMs: 1_000 * numberOption('seconds', given.seconds, { min: 0.1, max: 60 }, USAGE),
    settleMs: 1_000 * numberOption('settle', given.settle, { min: 0, max: 300 }, USAGE),
    skipsReady: given['skip-ready'],
    json: given.json,
    chart: given.chart
  }
  checkPrograms(options.contenders)
  return options
}

function checkPrograms(contenders: readonly ContenderName[]): void {
  if (POSTGRES_BIN === undefined) refuse('Expected initdb on the PATH or in /usr/lib/postgresql. Install PostgreSQL.')
  if (contenders.every(name => name === 'cachemesh')) return
  for (const program of ['redis-server', 'openssl'])
    if (!isInstalled(program)) refuse(`Expected ${program} on the PATH. Install it, or run with --only cachemesh.`)
}
