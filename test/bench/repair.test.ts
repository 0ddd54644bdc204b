/** `npm run bench -- repair`: its options, and tiny runs of the built package. */
import { spawnSync } from 'node:child_process'
import { resolve } from 'node:path'
import { describe, expect, it } from 'vitest'

const MAIN = resolve(import.meta.dirname, '../../dist/test/bench/main.js')

function bench(options: string) {
  return spawnSync(process.execPath, [MAIN, 'repair', ...options.split(' ')], { encoding: 'utf8' })
}

describe('the benchmark of a repair', () => {
  it('refuses to replace more processes than it has', () => {
    const { status, stderr } = bench('--replace 4')
    expect(stderr).toContain("Expected --replace from 0 to 3, got '4'.")
    expect(status).toBe(2)
  })

  // On a busy machine a call can miss its time limit, so only the values are judged here.
  it.each(['', ' --persist --thread'])('finds all values and confirmed writes with --data 2%s', more => {
    const { stdout, stderr } = bench(`--data 2 --replace 1${more}`)
    expect(stdout, stderr).toMatch(/after both crashes/)
    expect(stdout).toMatch(/leave\(\) has handed over \d+ MB/)
    expect(stdout.match(/sets: [1-9]\d* calls/g)).toHaveLength(4)
    expect(stdout.match(/missing values, of 2048: 0,/g)).toHaveLength(2)
    expect(stdout.match(/missing confirmed writes, of [1-9]\d*: 0,/g)).toHaveLength(2)
  })
})
