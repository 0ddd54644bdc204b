/** `npm run bench -- production`: its delay, its reloads, its rate, its options, and tiny runs of the built package. */
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { describe, expect, it, onTestFinished } from 'vitest'
import { POSTGRES_BIN } from '../e2e/postgres/postgres-server.ts'
import { isInstalled } from './processes.ts'
import { chartOf } from './production/chart.ts'
import { utilizationOf } from './production/cores.ts'
import { DelayLine } from './production/delay-line.ts'
import { acrossRuns, coldStartCases, type PhaseResult, saturationsOf } from './production/figures.ts'
import { CONTENDERS } from './production/options.ts'
import { chooseRate } from './production/rate.ts'
import { VersionLedger } from './production/version-ledger.ts'

describe('the delay line', () => {
  it('delivers in order and never early, also after it has been empty', async () => {
    const line = new DelayLine()
    line.delayMs = 0.7
    const delivered: { name: string; isEarly: boolean }[] = []
    const send = (name: string) =>
      new Promise(resolve => {
        const dueMs = performance.now() + line.delayMs
        line.add(() => resolve(delivered.push({ name, isEarly: performance.now() < dueMs })))
      })
    await Promise.all([send('a'), send('b')])
    await send('c')
    expect(delivered).toEqual(['a', 'b', 'c'].map(name => ({ name, isEarly: false })))
  })
})

describe('the version ledger', () => {
  it('expects the highest acknowledged version, in whichever order the responses arrive', () => {
    const ledger = new VersionLedger(1)
    for (const version of [2, 1]) ledger.recordWrite({ id: 0, version })
    expect(ledger.current(0)).toEqual({ id: 0, version: 2 })
  })

  it('counts a load as a reload only if the cache had held that version', () => {
    const ledger = new VersionLedger(2)
    ledger.recordCached([{ id: 0, version: 3 }])
    expect(ledger.countReloads([{ id: 0, version: 3 }])).toBe(1)
    expect(ledger.countReloads([{ id: 0, version: 4 }])).toBe(0)
    expect(ledger.countReloads([{ id: 1, version: 0 }])).toBe(0)
  })
})

describe('the utilization of the cores', () => {
  const samplesOf = (idleMsBySecond: number[]) => idleMsBySecond.map((idleMs, s) => ({ atMs: 1_000 * s, idleMs }))

  it('has the busiest two seconds as its peak', () => {
    expect(utilizationOf(samplesOf([0, 1_000, 1_000, 1_500, 2_000]))).toEqual({ mean: 0.5, peak: 0.75 })
  })

  it('has its mean as the peak if the phase is shorter', () => {
    expect(utilizationOf(samplesOf([0, 250]))).toEqual({ mean: 0.75, peak: 0.75 })
  })
})

describe('the choice of the rate', () => {
  async function choose(limitsPerS: Record<string, number>) {
    const trials: string[] = []
    const chosenPerS = await chooseRate(CONTENDERS, async (name, requestsPerS) => {
      trials.push(`${name} ${requestsPerS}`)
      return requestsPerS > (limitsPerS[name] ?? Infinity) ? 0.8 : 0.7
    })
    return { chosenPerS, trials }
  }

  it('takes the highest rate that all contenders pass, and tries none that has failed again', async () => {
    expect(await choose({ cachemesh: 100, bentocache: 80 })).toEqual({
      chosenPerS: 70,
      trials: ['cachemesh 200', 'cachemesh 100', 'ioredis 100', 'bentocache 100', 'bentocache 70']
    })
  })

  it('ends at the lowest rate if the cores are always busy', async () => {
    expect((await choose({ cachemesh: 0 })).chosenPerS).toBe(25)
  })
})

/** A result in which only cachemesh has run, for one round. */
function ownResultOf(phase: 'warm' | 'cold', roundTripMs: number, cpuUs: number, peakPercent = 50): PhaseResult {
  const figures = { 'page p50': [3], 'CPU µs': [cpuUs], '% busy': [40], '% peak': [peakPercent] }
  const rows = [{ contender: 'cachemesh', figures }]
  return { phase, roundTripMs, measured: { title: `${phase} ${roundTripMs}`, compared: 'page p50', rows } }
}

describe('a request in a new process', () => {
  it('is compared with a warm one at the same round trip', () => {
    const results = [ownResultOf('cold', 0.5, 9_000), ownResultOf('cold', 2, 8_000), ownResultOf('warm', 2, 2_000)]
    expect(coldStartCases(results).map(({ rows }) => rows[0]?.figures)).toEqual([
      { 'cold CPU µs': [8_000], 'warm CPU µs': [2_000], '% of usual load': [25] }
    ])
  })
})

describe('saturated cores', () => {
  const reported = (peaksPercent: number[]) =>
    acrossRuns(peaksPercent.map(peak => ownResultOf('cold', 2, 1, peak))).flatMap(each => saturationsOf(each.measured))

  it('are reported from a peak of 90 %, even in a single run of several', () => {
    expect(reported([60, 89, 60])).toEqual([])
    expect(reported([60, 90, 60])).toEqual([
      'cachemesh, cold 2: the cores were 90 % busy at the peak, and 40 % on average.'
    ])
  })
})

function resultOf(phase: 'warm' | 'cold', roundTripMs: number, oursMs: number[], redisMs: number[]) {
  const rows = [
    { contender: 'cachemesh', figures: { 'page p50': oursMs } },
    { contender: 'ioredis', figures: { 'page p50': redisMs } }
  ]
  return { phase, roundTripMs, measured: { title: `${phase} ${roundTripMs}`, compared: 'page p50', rows } }
}

describe('several runs', () => {
  it('have the median of each run and the range, for each phase, round trip and contender', () => {
    const [near, far, ...others] = acrossRuns([
      resultOf('warm', 0.5, [9, 2, 1], [5]),
      resultOf('warm', 2, [20], [50]),
      resultOf('warm', 0.5, [1], [7]),
      resultOf('warm', 2, [10], [70])
    ])
    expect(near?.measured.rows.map(row => row.figures)).toMatchObject([
      { 'page p50': [2, 1], 'page p50 min': [1], 'page p50 max': [2] },
      { 'page p50': [5, 7], 'page p50 min': [5], 'page p50 max': [7] }
    ])
    expect(far?.measured.rows[0]?.figures['page p50']).toEqual([20, 10])
    expect(others).toEqual([])
  })
})

describe('the chart', () => {
  it('draws the median of the rounds, on one linear scale for each phase', () => {
    const results = [
      resultOf('cold', 0.5, [100], [25]),
      resultOf('cold', 2, [200], [50]),
      resultOf('warm', 0.5, [9, 0.5, 0.4], [2]),
      resultOf('warm', 2, [1], [8])
    ]
    const svg = chartOf(results, 50)
    const bars = [...svg.matchAll(/class="bar \w+".* width="(\d+)".*\n.*>([\d.]+)</g)]
    const shown = bars.map(([, width, label]) => `${label} ms: ${width}`)
    const warm = ['0.50 ms: 12', '1.0 ms: 23', '2.0 ms: 46', '8.0 ms: 184']
    expect(shown).toEqual([...warm, '100 ms: 92', '200 ms: 184', '25 ms: 23', '50 ms: 46'])
  })

  it('gives a single round trip the whole width', () => {
    expect(chartOf([resultOf('cold', 0.5, [100], [25])], 50)).toMatch(/class="bar ours".* width="424"/)
  })

  it('states the rate and the CPU times, and explains only the phases that it shows', () => {
    const svg = chartOf([ownResultOf('cold', 2, 12_000), ownResultOf('warm', 2, 1_500)], 70)
    expect(svg).toContain('at 70 requests a second')
    expect(svg).toContain('(new processes, round trip of 2 ms): cachemesh 12 ms.')
    expect(svg).toContain('(warm, round trip of 2 ms): cachemesh 1.5 ms.')
    expect(svg).not.toMatch(/Empty cache|saturated/)
  })

  it('marks the bars that were measured on saturated cores', () => {
    const svg = chartOf([ownResultOf('cold', 2, 1, 95), ownResultOf('warm', 2, 1)], 70)
    expect(svg.match(/>3\.0\*?</g)).toEqual(['>3.0<', '>3.0*<'])
    expect(svg).toContain('* The cores were saturated')
  })
})

const hasServers = isInstalled('redis-server') && POSTGRES_BIN !== undefined
if (!hasServers) console.warn('The production benchmark is not run: install the packages redis-server and postgresql.')

describe('the command', { tags: ['long'] }, () => {
  const MAIN = resolve(import.meta.dirname, '../../dist/test/bench/main.js')
  const bench = (...options: string[]) => promisify(execFile)(process.execPath, [MAIN, 'production', ...options])

  type Row = { contender: string; medians: Record<string, number>; rounds: Record<string, number[]> }
  type Case = { title: string; rows: Row[] }

  it.each([
    ['--phases warm,hot', "Unknown name 'hot' in --phases."],
    ['--rtt 0.5,far', "Expected --rtt from 0 to 20, got 'far'."],
    ['--members 2.5', "Expected --members to be a whole number, got '2.5'."]
  ])('refuses %s', async (options, message) => {
    await expect(bench(...options.split(' '))).rejects.toMatchObject({
      code: 2,
      stderr: expect.stringContaining(message)
    })
  })

  const SIZES = '--members 2 --keys 20 --requests 15 --warm 0 --rounds 1 --seconds 0.3 --settle 0 --rtt 2'.split(' ')

  const RATE = ['--rate', '50']

  function temporaryFile(name: string): string {
    const directory = mkdtempSync(join(tmpdir(), 'production-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    return join(directory, name)
  }

  it.skipIf(!hasServers)('repeats the empty phase, in which the cache loads its keys again', async () => {
    const file = temporaryFile('figures.json')
    const options = '--only cachemesh --phases empty --keys 1 --writes 0 --runs 2'.split(' ')
    await bench(...SIZES, ...RATE, ...options, '--json', file)

    const sections: { cases: Case[] }[] = JSON.parse(readFileSync(file, 'utf8')).sections
    const [first, second, summary] = sections.map(({ cases }) => cases[0]?.rows[0]) as [Row, Row, Row]
    // On a busy machine, each of the two members may also load the key itself (requests.md Q4).
    for (const run of [first, second])
      expect(run.medians).toMatchObject({ queries: expect.toBeOneOf([1, 2, 3]), reloads: 0 })
    expect(summary.rounds['CPU µs']).toEqual([first.medians['CPU µs'], second.medians['CPU µs']])
  })

  it.skipIf(!hasServers)('chooses a rate without --rate, and prints it', async () => {
    const file = temporaryFile('figures.json')
    const { stdout } = await bench(...SIZES, '--only', 'ioredis', '--phases', 'cold', '--json', file)

    const { requestsPerS } = JSON.parse(readFileSync(file, 'utf8'))
    expect(stdout).toMatch(/ioredis at 200 requests a second: \d+ %/)
    expect(stdout).toContain(`and get ${requestsPerS} requests a second`)
  })

  it.skipIf(!hasServers)('measures every contender in every phase, and no request fails', async () => {
    const file = temporaryFile('figures.json')
    const chart = temporaryFile('chart.svg')
    const { stdout } = await bench(...SIZES, ...RATE, '--writes', '0.02', '--json', file, '--chart', chart)
    expect(stdout).not.toContain('Choosing a rate')
    expect(stdout).toContain('% of usual load')
    expect(readFileSync(chart, 'utf8').match(/class="bar /g)).toHaveLength(5 * CONTENDERS.length)

    const cases: Case[] = JSON.parse(readFileSync(file, 'utf8')).sections[0].cases
    const phases = [
      'new processes',
      'empty cache with optimized code',
      'warm',
      'during a rolling deploy',
      'after the deploy'
    ]
    expect(cases.map(({ title }) => title)).toEqual(phases.map(phase => `${phase}, round trip of 2 ms`))
    for (const { title, rows } of cases) {
      expect(rows.map(row => row.contender)).toEqual(CONTENDERS)
      for (const { contender, medians } of rows) expect(medians['CPU µs'], `${title}: ${contender}`).toBeGreaterThan(0)
    }
    const [cold, , , deploy] = cases as [Case, Case, Case, Case]
    for (const { contender, medians } of cold.rows) expect(medians.queries, contender).toBeGreaterThan(0)
    expect(deploy.rows[0]?.medians).toMatchObject({ stale: 0, failed: 0, reloads: 0 })
  })
})
