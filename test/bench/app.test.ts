/** `npm run bench -- app`: how it counts stale reads, its options, and one tiny run of the built package. */
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { describe, expect, it } from 'vitest'
import { CACHE_NAMES } from './app/caches.ts'
import { countStaleReads, replacementTimes } from './app/staleness.ts'
import { isInstalled } from './processes.ts'

describe('a read', () => {
  const ID = 7

  /** The log of a process that has made one write. */
  const write = (version: number, beganMs: number, resolvedMs: number) => ({
    id: Float64Array.of(ID),
    version: Float64Array.of(version),
    beganMs: Float64Array.of(beganMs),
    resolvedMs: Float64Array.of(resolvedMs)
  })

  function isStale(version: number, beganMs: number, writes: readonly ReturnType<typeof write>[]): boolean {
    const reads = { version: Float64Array.of(version), beganMs: Float64Array.of(beganMs) }
    return countStaleReads(reads, replacementTimes(writes)) === 1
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
})

const hasRedis = isInstalled('redis-server')
if (!hasRedis) console.warn('The application benchmark is not run: install the package redis-server.')

describe('the command', { tags: ['long'] }, () => {
  const MAIN = resolve(import.meta.dirname, '../../dist/test/bench/main.js')
  const bench = (...options: string[]) => promisify(execFile)(process.execPath, [MAIN, 'app', ...options])

  it.each([
    ['--mix blog', "Expected --mix to be shop or session, got 'blog'."],
    ['--members 2.5', "Expected --members to be a whole number, got '2.5'."],
    ['--phases fast', "Expected a phase to begin with max, or with 1 to 99999 requests a second, got 'fast'."],
    ['--phases 300:paint=5', "Expected writes=, write= or render= in a phase, got 'paint=5'."]
  ])('refuses %s', async (options, message) => {
    await expect(bench(...options.split(' '))).rejects.toMatchObject({
      code: 2,
      stderr: expect.stringContaining(message)
    })
  })

  it.skipIf(!hasRedis)('measures every contender, and no request fails', async () => {
    const file = join(mkdtempSync(join(tmpdir(), 'app-')), 'figures.json')
    const sizes = '--members 2 --keys 20 --callers 2 --warm 0 --seconds 0.1'.split(' ')
    await bench(...sizes, '--phases', 'max:writes=0,50:write=delete:render=1', '--json', file)

    type Rows = { contender: string; medians: Record<string, number> }[]
    const cases: { rows: Rows }[] = JSON.parse(readFileSync(file, 'utf8')).sections[0].cases
    expect(cases.map(({ rows }) => rows.map(row => row.contender))).toEqual([CACHE_NAMES, CACHE_NAMES, CACHE_NAMES])
    const [readOnly, , memory] = cases.map(({ rows }) => rows) as [Rows, Rows, Rows]
    for (const { contender, medians } of readOnly) {
      expect(medians['CPU µs'], contender).toBeGreaterThan(0)
      expect(medians['% in process'] !== 0, contender).toBe(contender !== 'ioredis')
    }
    for (const { contender, medians } of memory) expect(medians['RSS MB'], contender).toBeGreaterThan(0)
  })
})
