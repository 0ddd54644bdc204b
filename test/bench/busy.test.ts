/** `npm run bench -- busy`: its figures, its options, and one tiny run of the built package. */
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { Pod } from './busy/deployment.ts'
import { casesOf, countFailed, servedPerS, slowRequestFigures } from './busy/figures.ts'
import type { Outcome } from './busy/traffic.ts'
import { isInstalled } from './processes.ts'

const MAIN = resolve(import.meta.dirname, '../../dist/test/bench/main.js')

function bench(options: string, ...more: string[]) {
  return spawnSync(process.execPath, [MAIN, 'busy', ...options.split(' '), ...more], { encoding: 'utf8' })
}

function page(beganMs: number, servedMs: number | undefined): Outcome {
  return { pod: {} as Pod, kind: 'page', beganMs, servedMs, staleReads: 0 }
}

describe('the figures', () => {
  const span = { fromMs: 1_000, toMs: 11_000 }
  const outcomes = [page(0, 1_500), page(1_000, 1_010), page(2_000, 8_000), page(3_500, undefined), page(9_000, 9_010)]

  it('count a request as slow and failed if it was shed, or answered too late', () => {
    expect(slowRequestFigures(span, outcomes)).toMatchObject({ requests: 4, slow: 2, 'slow until s': 3 })
    expect(countFailed(outcomes)).toBe(2)
  })

  it('have the shares of the requests that took over 100 and over 500 ms', () => {
    const figures = slowRequestFigures(span, [...outcomes, page(4_000, 4_200)])
    expect(figures).toMatchObject({ '% over 100 ms': 60, '% over 500 ms': 40 })
  })

  it('count a response as served when it arrives', () => {
    expect(servedPerS(span, outcomes)).toBe(0.4)
  })

  it('keep the stale reads of a single round', () => {
    const rounds = [0, 2, 0].map(stale => [{ title: 'deploy', figures: { slow: 7, stale } }])
    const [deploy] = casesOf(new Map([['cachemesh', rounds]]))
    expect(deploy?.rows).toEqual([{ contender: 'cachemesh', figures: { slow: [7, 7, 7], stale: [2] } }])
  })
})

describe('the command', () => {
  it.each([
    ['--only steady,idle', "Unknown name 'idle' in --only."],
    ['--contenders memcached', "Unknown name 'memcached' in --contenders."],
    ['--limit 250m', "Expected --limit from 0.05 to 1, got '250m'."],
    ['--pods 1', "Expected --pods from 2 to 32, got '1'."]
  ])('refuses %s', (options, message) => {
    const { status, stderr } = bench(options)
    expect(stderr).toContain(message)
    expect(status).toBe(2)
  })

  type Section = { cases: { rows: { contender: string; medians: Record<string, number> }[] }[] }

  // On a busy machine a request can miss its time limit, so neither times nor failures are judged here.
  it('measures both contenders under quotas, and cachemesh returns no stale value', { tags: ['long'] }, ({ skip }) => {
    skip(!isInstalled('redis-server'), 'The package redis-server is not installed.')
    const directory = mkdtempSync(join(tmpdir(), 'busy-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const file = join(directory, 'figures.json')

    const sizes = '--pods 2 --limit 0.5 --keys 50 --sessions 10 --time-scale 0.03'
    const { status, stdout, stderr } = bench(`--only overload,join-90,deploy ${sizes} --json`, file)
    skip(stderr.startsWith('Expected the right to set CPU quotas'), stderr)
    expect(status, stdout + stderr).toBe(0)

    const sections: Section[] = JSON.parse(readFileSync(file, 'utf8')).sections
    const tables = sections.flatMap(({ cases }) => cases.map(({ rows }) => rows))
    expect(tables).toHaveLength(3)
    for (const rows of tables)
      expect(rows).toMatchObject([{ contender: 'cachemesh', medians: { stale: 0 } }, { contender: 'ioredis' }])
    const join90 = tables[1]?.[0]?.medians ?? {}
    expect(join90['measured s']).toBeGreaterThan(join90['keys s'] as number)
  })
})
