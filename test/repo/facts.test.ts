/** Facts in the documentation that would become wrong unnoticed. */
import { readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { describe, expect, it } from 'vitest'
import { CACHE_OPTIONS } from '../../lib/api/cache-options.ts'
import { MESH_OPTIONS } from '../../lib/api/mesh-options.ts'
import { pagesOf } from '../support/pages.ts'

const ROOT = resolve(import.meta.dirname, '../..')

it('every command on a page exists', () => {
  const { scripts } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as {
    scripts: Record<string, string>
  }
  const pages = [...pagesOf(ROOT), 'CONTRIBUTING.md', '.github/SECURITY.md']
    .map(page => readFileSync(join(ROOT, page), 'utf8'))
    .join('\n')
  const named = [...pages.matchAll(/npm (?:run )?(test|demo|docs|sim|format|fuzz|bench\S*)\b/g)].map(
    match => match[1] as string
  )
  expect(named.filter(name => scripts[name] === undefined)).toEqual([])
  expect(named.length).toBeGreaterThan(3)
})

it('Getting started installs the file that npm pack writes', () => {
  const page = readFileSync(join(ROOT, 'lib/docs/start/getting-started.md'), 'utf8')
  const { version } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as { version: string }
  expect(page).toContain(`npm install ./cachemesh-${version}.tgz`)
})

it('the page about versions names the programs that CI runs, and the oldest Node of the package', () => {
  const page = readFileSync(join(ROOT, 'lib/docs/reference/versions.md'), 'utf8')
  const { engines } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as { engines: { node: string } }
  expect(page).toContain(`You need Node.js ${engines.node.replace('>=', '')} or later.`)
  const installed = [
    ...readFileSync(join(ROOT, '.ci/run'), 'utf8').matchAll(/_from \S*?(node|bun|deno)\S*[=@](\d+)\./g)
  ]
  const names: Record<string, string> = { node: 'Node.js', bun: 'Bun', deno: 'Deno' }
  for (const [, program = '', major] of installed) expect(page).toContain(`\n| ${names[program]} ${major} |`)
})

describe('the doc comment of an option', () => {
  it.each([
    ['mesh-options.ts', MESH_OPTIONS],
    ['cache-options.ts', CACHE_OPTIONS]
  ])('names the default, in %s', (file, options) => {
    const source = readFileSync(join(ROOT, 'lib/api', file), 'utf8')
    for (const [name, { default: value }] of Object.entries(options)) {
      const doc = new RegExp(`/\\*\\*((?:(?!\\*/)[\\s\\S])*)\\*/\\n  ${name}: option`).exec(source)?.[1] ?? ''
      const text = typeof value === 'string' ? `'${value}'` : String(value)
      expect(doc.replace(/\s+\*?\s*/g, ' '), name).toContain(value === undefined ? '' : `Default ${text}`)
    }
  })
})
