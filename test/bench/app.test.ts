/** `npm run bench -- app`: its stale reads, its turns, its table, its options, and one tiny run of the built package. */
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { describe, expect, it } from 'vitest'
import { type CacheName, DEFAULT_CACHE_NAMES } from './app/caches.ts'
import { DECIMALS, figuresOf, type Measurement } from './app/figures.ts'
import type { Phase } from './app/options.ts'
import { StalenessChecker } from './app/staleness.ts'
import { TurnScheduler } from './app/turns.ts'
import { isInstalled } from './processes.ts'
import { tableOf } from './report.ts'

describe('a read', () => {
  const ID = 7

  const NONE = new Float64Array()

  /** The log of a process that has made one write. */
  const write = (version: number, beganMs: number, resolvedMs: number) => ({
    reads: { version: NONE, beganMs: NONE },
    writes: {
      id: Float64Array.of(ID),
      version: Float64Array.of(version),
      beganMs: Float64Array.of(beganMs),
      resolvedMs: Float64Array.of(resolvedMs)
    }
  })

  /** The log of a process that has made one read. */
  const read = (version: number, beganMs: number) => ({
    reads: { version: Float64Array.of(version), beganMs: Float64Array.of(beganMs) },
    writes: { id: NONE, version: NONE, beganMs: NONE, resolvedMs: NONE }
  })

  function isStale(version: number, beganMs: number, writes: readonly ReturnType<typeof write>[]): boolean {
    return new StalenessChecker(ID + 1).countStaleReads([read(version, beganMs), ...writes]) === 1
  }

  it('is stale only if it began after a later write had resolved', () => {
    const writes = [write(101, 30, 40), write(100, 10, 20)]
    expect([19, 21].map(beganMs => isStale(ID, beganMs, writes))).toEqual([false, true])
    expect([39, 41].map(beganMs => isStale(100, beganMs, writes))).toEqual([false, true])
    expect(isStale(101, 99, writes)).toBe(false)
  })

  it('may return either of two writes that overlapped, until a third one has resolved', () => {
    const writes = [write(100, 10, 20), write(101, 15, 25), write(102, 30, 40)]
    expect([100, 101].map(version => isStale(version, 35, writes))).toEqual([false, false])
    expect([100, 101].map(version => isStale(version, 45, writes))).toEqual([true, true])
  })

  it('is checked against the writes of earlier runs too', () => {
    const checker = new StalenessChecker(ID + 1)
    checker.countStaleReads([write(100, 10, 20), write(101, 30, 40), write(102, 35, 45)])
    const staleReads = [ID, 100, 101, 102].map(version => checker.countStaleReads([read(version, 50)]))
    expect(staleReads).toEqual([1, 1, 0, 0])
    expect(checker.countStaleReads([write(103, 60, 70), read(101, 65), read(102, 75)])).toBe(1)
  })
})

describe('the contenders', () => {
  const PHASE: Phase = { title: '', requestsPerS: 300, writeShare: 0.003, write: 'set', renderMs: 5, blockMs: 0 }

  /** The contenders `a` and `b` record their runs. Each run measures its own position in the record. */
  function recordedScheduler(warmUpMs: number, rounds: number) {
    const runs: string[] = []
    const runnerOf = (name: string) => ({
      run: async ({ requestsPerS, writeShare, write, renderMs }: Phase, ms: number) =>
        runs.push(`${name}: ${ms} ms at ${requestsPerS}, ${writeShare} ${write}, render ${renderMs}`)
    })
    const runners = new Map(['a', 'b'].map(name => [name, runnerOf(name)]))
    const schedule = { warmUpMs, rounds, measureMs: 2_000, warmUpWriteShareMin: 0.03 }
    return { runs, scheduler: new TurnScheduler(runners, schedule) }
  }

  it('take turns, each of which begins with reads alone and a lead-in that are not measured', async () => {
    const { runs, scheduler } = recordedScheduler(0, 2)
    const measured = await scheduler.measure(PHASE)
    const turnOf = (name: string) => [
      `${name}: 200 ms at max, 0 set, render 0`,
      `${name}: 500 ms at 300, 0.003 set, render 5`,
      `${name}: 2000 ms at 300, 0.003 set, render 5`
    ]
    expect(runs).toEqual(['a', 'b', 'b', 'a'].flatMap(turnOf))
    expect(Object.fromEntries(measured)).toEqual({ a: [3, 12], b: [6, 9] })
  })

  it('warm up at full load with frequent writes, and again when the kind of write changes', async () => {
    const { runs, scheduler } = recordedScheduler(5_000, 1)
    for (const write of ['set', 'set', 'delete'] as const) await scheduler.measure({ ...PHASE, write })
    expect(runs.filter(run => run.startsWith('b: 2000 ms'))).toEqual([
      'b: 2000 ms at max, 0.03 set, render 0',
      'b: 2000 ms at max, 0.03 set, render 0',
      'b: 2000 ms at 300, 0.003 set, render 5',
      'b: 2000 ms at 300, 0.003 set, render 5',
      'b: 2000 ms at max, 0.03 delete, render 0',
      'b: 2000 ms at max, 0.03 delete, render 0',
      'b: 2000 ms at 300, 0.003 delete, render 5'
    ])
  })
})

describe('the table of a phase', () => {
  const round = (cpuUsPerRequest: number, staleReads = 0): Measurement => ({
    tookMs: 1_000,
    requests: 1_000,
    cpuUs: 1_000 * cpuUsPerRequest,
    reads: 10_000,
    readsInProcess: 9_996,
    queries: 0,
    staleReads,
    requestMs: { p50: 1, p99: 2 },
    writeMs: { p50: 3, p99: 4 }
  })

  it('has medians, the median ratio to ioredis, and every stale read', () => {
    const rows = [
      { contender: 'cachemesh', figures: figuresOf([round(50), round(160, 1), round(120)]) },
      { contender: 'ioredis', figures: figuresOf([round(100), round(200), round(400)]) }
    ]
    const table = tableOf({ title: '', compared: 'CPU µs', baseline: 'ioredis', decimals: DECIMALS, rows })
    const [, labels = [], cells = []] = table.split('\n').map(line => line.trim().split(/ {3,}/))
    expect(Object.fromEntries(labels.map((label, i) => [label, cells[i + 1]]))).toMatchObject({
      'CPU µs': '120',
      'this ÷ ioredis, CPU µs': '0.500 ×',
      '% in process': '99.96',
      reads: '30,000',
      'stale reads': '1'
    })
  })
})

const hasRedis = isInstalled('redis-server')
if (!hasRedis) console.warn('The application benchmark is not run: install the package redis-server.')

describe('the command', { tags: ['long'] }, () => {
  const MAIN = resolve(import.meta.dirname, '../../dist/test/bench/main.js')
  const bench = (...options: string[]) => promisify(execFile)(process.execPath, [MAIN, 'app', ...options])

  it.each([
    ['--members 2.5', "Expected --members to be a whole number, got '2.5'."],
    ['--rounds 0', "Expected --rounds from 1 to 100, got '0'."],
    [
      '--only cachemesh,lru-cache --members 64 --keys 1000000',
      'Choose fewer with --only, or lower --members or --keys.'
    ],
    ['--phases fast', "Expected a phase to begin with max, or with 1 to 99999 requests a second, got 'fast'."],
    ['--phases 300:paint=5', "Expected writes=, write=, render= or block= in a phase, got 'paint=5'."]
  ])('refuses %s', async (options, message) => {
    await expect(bench(...options.split(' '))).rejects.toMatchObject({
      code: 2,
      stderr: expect.stringContaining(message)
    })
  })

  const VARIANTS: readonly CacheName[] = ['ioredis-wait', 'bentocache-defaults']

  it.skipIf(!hasRedis).each([
    { what: 'the default contenders', only: [], names: DEFAULT_CACHE_NAMES },
    { what: 'the variants of Redis and BentoCache', only: ['--only', VARIANTS.join()], names: VARIANTS }
  ])('measures $what, and no request fails', async ({ only, names }) => {
    const file = join(mkdtempSync(join(tmpdir(), 'app-')), 'figures.json')
    const sizes = '--members 2 --keys 20 --callers 2 --warm 0 --rounds 2 --seconds 0.1'.split(' ')
    await bench(...only, ...sizes, '--phases', 'max:writes=0,50:write=delete:render=1', '--json', file)

    type Rows = { contender: string; medians: Record<string, number> }[]
    const cases: { rows: Rows }[] = JSON.parse(readFileSync(file, 'utf8')).sections[0].cases
    expect(cases.map(({ rows }) => rows.map(row => row.contender))).toEqual([names, names, names])
    const [readOnly, , memory] = cases.map(({ rows }) => rows) as [Rows, Rows, Rows]
    for (const { contender, medians } of readOnly) {
      expect(medians['CPU µs'], contender).toBeGreaterThan(0)
      expect(medians['stale reads'], contender).toBe(0)
      expect(medians['% in process'] !== 0, contender).toBe(!contender.startsWith('ioredis'))
    }
    for (const { contender, medians } of memory) expect(medians['RSS MB'], contender).toBeGreaterThan(0)
  })
})
