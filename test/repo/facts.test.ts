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

it('the page about versions names the programs that CI runs, and the oldest Node of the package', () => {
  const page = readFileSync(join(ROOT, 'lib/docs/reference/versions.md'), 'utf8')
  const { engines } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as { engines: { node: string } }
  expect(page).toContain(`You need Node.js ${engines.node.replace('>=', '')} or later.`)
  const installed = readFileSync(join(ROOT, '.ci/run'), 'utf8').matchAll(
    /_from [^\s<]*?(node|bun|deno)[^\s=)]*=?(\d*)/g
  )
  const named = [...page.matchAll(/^\| (?:the newest )?(Node\.js|Bun|Deno)(.*?) \|/gm)].map(([row]) => row)
  const rows = [...installed].map(([, program, version]) => ({ program, version }))
  expect(rows).toHaveLength(5)
  for (const { program, version } of rows) {
    const name = { node: 'Node.js', bun: 'Bun', deno: 'Deno' }[program as 'node' | 'bun' | 'deno']
    const words = version === '' ? [`the newest ${name}`] : [name, version as string]
    expect(
      named.filter(row => words.every(word => row.includes(word))),
      `${name} ${version}`
    ).toHaveLength(1)
  }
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
      expect(doc, name).toMatch(/Default|Required|Returns|Loads|Writes|Replaces/)
    }
  })
})
