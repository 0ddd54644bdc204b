/** The options of `npm run bench -- busy`. */
import { commandLine, integerOption, namesOption, numberOption, refuse } from '../../support/command-line.ts'
import { isInstalled } from '../processes.ts'

const CONTENDERS = ['cachemesh', 'cachemesh-thread', 'ioredis'] as const
export type ContenderName = (typeof CONTENDERS)[number]

const PARTS = ['steady', 'overload', 'overload-uncached', 'join-120', 'join-90', 'deploy'] as const
export type PartName = (typeof PARTS)[number]

export interface BusyOptions {
  readonly parts: readonly PartName[]
  readonly contenders: readonly ContenderName[]
  /** How often each contender runs each part, each time with new pods. */
  readonly rounds: number
  readonly pods: number
  /** The quota of each pod. */
  readonly cpus: number
  readonly keys: number
  /** The CPU time of the application for one page. */
  readonly renderMs: number
  /** The number of users with a session. With 0, pages use none. */
  readonly sessions: number
  /** Multiplies the duration of each step, and the requests of the warm-up. */
  readonly timeScale: number
  readonly json: string | undefined
}

const USAGE = `Usage: npm run bench -- busy [options]
  --only PART[,PART]        ${PARTS.join(', ')} (all)
  --contenders NAME[,NAME]  ${CONTENDERS.join(', ')} (cachemesh,ioredis)
                            cachemesh-thread has thread: true
  --rounds N                repeat each part with new pods, and print medians and ranges (1)
  --pods N                  HTTP servers (4)
  --limit CPUS              the quota of each pod (0.25)
  --keys N                  rows in the database (20000)
  --render MS               the CPU time of the application for one page (4)
  --sessions N              each page also reads and touches the session of one of N users (0)
  --time-scale FACTOR       shortens or lengthens the warm-up and all steps (1)
  --json FILE               also write the figures to this file`

export function busyOptions(): BusyOptions {
  const text = { type: 'string' } as const
  const given = commandLine(
    {
      only: text,
      contenders: { ...text, default: 'cachemesh,ioredis' },
      rounds: { ...text, default: '1' },
      pods: { ...text, default: '4' },
      limit: { ...text, default: '0.25' },
      keys: { ...text, default: '20000' },
      render: { ...text, default: '4' },
      sessions: { ...text, default: '0' },
      'time-scale': { ...text, default: '1' },
      json: text
    },
    USAGE
  )
  const options = {
    parts: namesOption('only', given.only, PARTS, USAGE),
    contenders: namesOption('contenders', given.contenders, CONTENDERS, USAGE),
    rounds: integerOption('rounds', given.rounds, { min: 1, max: 100 }, USAGE),
    pods: integerOption('pods', given.pods, { min: 2, max: 32 }, USAGE),
    cpus: numberOption('limit', given.limit, { min: 0.05, max: 1 }, USAGE),
    keys: integerOption('keys', given.keys, { min: 1, max: 50_000 }, USAGE),
    renderMs: numberOption('render', given.render, { min: 1, max: 100 }, USAGE),
    sessions: integerOption('sessions', given.sessions, { min: 0, max: 50_000 }, USAGE),
    timeScale: numberOption('time-scale', given['time-scale'], { min: 0.01, max: 10 }, USAGE),
    json: given.json
  }
  if (options.contenders.includes('ioredis') && !isInstalled('redis-server'))
    refuse('Expected redis-server on the PATH. Install it, or run with --contenders cachemesh.')
  return options
}
