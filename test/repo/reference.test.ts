/** The tables of the reference equal the code. `npm run docs` writes them anew. */
import { readdirSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { expect, it } from 'vitest'
import { cluster } from '../../lib/testing.ts'
import { pagesOf } from '../support/pages.ts'
import { withTables } from './tables.ts'

const ROOT = resolve(import.meta.dirname, '../..')

it.each(pagesOf(ROOT).filter(page => /\/reference\/[^/]+$/.test(page)))('%s has the tables of the code', async page => {
  const path = join(ROOT, page)
  await expect(withTables(readFileSync(path, 'utf8'))).toMatchFileSnapshot(path)
})

it('the guide lists the code of every warning', () => {
  const lib = join(ROOT, 'lib')
  const sources = readdirSync(lib, { recursive: true, encoding: 'utf8' }).filter(file => file.endsWith('.ts'))
  const codes = sources.flatMap(file => [
    ...readFileSync(join(lib, file), 'utf8').matchAll(/(?:code: |shared,\s*|warn(?:\?\.)?\(\s*)'(CACHEMESH_\w+)'/g)
  ])
  const guide = readFileSync(join(lib, 'docs/reference/warnings.md'), 'utf8')
  const listed = [...guide.matchAll(/^\| `(CACHEMESH_\w+)` \|/gm)].map(match => match[1])
  expect(listed.sort()).toEqual([...new Set(codes.map(match => match[1]))].sort())
})

it('each value of stats() is in the reference, or is internal', () => {
  const page = readFileSync(join(ROOT, 'lib/docs/reference/metrics.md'), 'utf8')
  const listed = [...page.matchAll(/^\| `(\w+)` \|/gm)].map(match => match[1])
  const ofStats = listed.filter(name => !name?.startsWith('cachemesh_'))
  const source = readFileSync(join(ROOT, 'lib/base/observe/stats.ts'), 'utf8')
  const internal = [...source.matchAll(/@internal\s+\*\/\s+(?:readonly )?(\w+)/g)].map(match => match[1])
  expect([...ofStats, ...internal].sort()).toEqual(Object.keys(cluster(1, { seed: 1 }).meshes[0]?.stats() ?? {}).sort())
})
