/** `npm run bench -- sessions`: its options, and one tiny run of the built package. */
import { spawnSync } from 'node:child_process'
import { resolve } from 'node:path'
import { describe, expect, it } from 'vitest'
import { POSTGRES_BIN } from '../e2e/postgres/postgres-server.ts'
import { isInstalled } from './processes.ts'

const MAIN = resolve(import.meta.dirname, '../../dist/test/bench/main.js')

function bench(options: string) {
  return spawnSync(process.execPath, [MAIN, 'sessions', ...options.split(' ')], { encoding: 'utf8' })
}

describe('the benchmark of sessions', () => {
  it('refuses a share above 1', () => {
    const { status, stderr } = bench('--changes 2')
    expect([status, stderr]).toEqual([2, expect.stringContaining("Expected --changes from 0 to 1, got '2'.")])
  })

  it.runIf(isInstalled('redis-server'))('compares both stores on socket files and over a network', () => {
    const { status, stdout, stderr } = bench(
      '--only cachemesh,connect-redis --warm 0.2 --rounds 1 --seconds 0.2 --users 20 --changes 0.1 --connections 4'
    )
    expect(status, stderr).toBe(0)
    expect(stdout.match(/^ {2}cachemesh .* ×$/gm)).toHaveLength(2)
    expect(stdout.match(/^ {2}connect-redis .* 2\.00$/gm)).toHaveLength(2)
  })

  it.runIf(POSTGRES_BIN !== undefined)('compares connect-pg-simple behind the mesh with that store alone', () => {
    const { status, stdout, stderr } = bench(
      '--only cachemesh-with-pg,connect-pg-simple --warm 0.2 --rounds 1 --seconds 0.2 --visits 1,10'
    )
    expect(status, stderr).toBe(0)
    expect(stdout.match(/^ {2}cachemesh-with-pg .* ×$/gm)).toHaveLength(2)
    expect(stdout.match(/^ {2}connect-pg-simple .* 2\.00$/gm)).toHaveLength(2)
  })
})
