/** TypeScript names the mistake in the options of a cache, and not an innocent option beside it. */
import { spawnSync } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { expect, it } from 'vitest'

const ROOT = resolve(import.meta.dirname, '../../..')
const PROGRAMS = join(ROOT, '.artifacts/wrong-options')

const BEFORE = `
import type { Mesh } from '../../lib/api/mesh.ts'
declare const mesh: Mesh
declare const product: (id: string) => Promise<{ name: string }>
`

/** Programs, and a part of the error that each must get first. */
const MISTAKES = [
  ["mesh.cache('a', { load: product })", "Property 'ttl' is missing"],
  ["mesh.cache('a', { backups: 2 })", "Property 'ttl' is missing"],
  ["mesh.cache('a', { ttl: '1m', staleIfEror: '1h', load: product })", "Did you mean to write 'staleIfError'?"],
  ["mesh.cache('a', { ttl: '1m', jiter: 0 })", "Did you mean to write 'jitter'?"],
  ["mesh.cache('a', { ttl: '1m', load: product, keyFilter: { key: 9 } })", "Did you mean to write 'keys'?"],
  ["mesh.cache('a', { ttl: '1x', load: product })", `Type '"1x"' is not assignable`],
  ["mesh.cache('a', { ttl: '1m', load: (id: Date) => product('1') })", 'A key is a string or an array'],
  ["mesh.cache<number>('a', { ttl: '1m', load: product })", "is not assignable to type 'number'"],
  ["mesh.cache('a', { ttl: '1m', load: (id: number) => id })", 'write load: (id: string) => find(Number(id))'],
  ["mesh.cache('a', { ttl: '1m', load: async (id: number, { signal }) => signal })", 'For a number, write'],
  ["mesh.cached('a', product, { backups: 2 })", "Property 'ttl' is missing"],
  ["mesh.cached('a', (query: { page: number }) => query.page, { ttl: '1m' })", "Property 'key' is missing"],
  ["mesh.cached('a', (team: string, after?: string) => after ?? team, { ttl: '1m' })", "Property 'key' is missing"],
  ["mesh.cached('a', (at: Date) => at, { ttl: '1m', key: at => at })", "Type 'Date' is not assignable to type 'Key'"]
] as const

it('TypeScript names the wrong or missing option first', () => {
  mkdirSync(PROGRAMS, { recursive: true })
  writeFileSync(join(PROGRAMS, 'wrong.ts'), `${BEFORE}${MISTAKES.map(([program]) => program).join('\n')}\n`)
  const compilerOptions = { noEmit: true, rootDir: ROOT }
  writeFileSync(
    join(PROGRAMS, 'tsconfig.json'),
    JSON.stringify({ extends: '../../tsconfig.json', compilerOptions, include: ['wrong.ts'] })
  )
  const tsc = join(ROOT, 'node_modules/typescript/bin/tsc')
  const { stdout } = spawnSync(process.execPath, [tsc, '-p', PROGRAMS, '--pretty', 'false'], { encoding: 'utf8' })

  const errors = stdout.split(/^(?=\S)/m)
  const firstLine = BEFORE.split('\n').length
  const firstErrors = MISTAKES.map((_, i) => errors.find(error => error.includes(`wrong.ts(${firstLine + i},`)))
  expect(firstErrors).toEqual(MISTAKES.map(([, named]) => expect.stringContaining(named)))
})
