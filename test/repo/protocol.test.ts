/** Comments cite the rules of the protocol by id: each id that is cited has a rule. */
import { readdirSync, readFileSync } from 'node:fs'
import { join, relative, resolve } from 'node:path'
import { expect, it } from 'vitest'

const ROOT = resolve(import.meta.dirname, '../..')
const RULES = join(ROOT, 'lib/PROTOCOL.md')

/** One id or more, also where a comment goes on in the next line. */
const CITATION = /\bPROTOCOL(?:'s)?[\s*/]+([A-Z]\d+\b(?:(?:,|[\s*/]+and\b)[\s*/]+[A-Z]\d+\b)*)/g

const rules = readFileSync(RULES, 'utf8')
const ids = [...rules.matchAll(/^### ([A-Z]\d+) \S/gm)].map(heading => heading[1] as string)

it('has one heading for each rule', () => {
  expect(ids.filter((id, at) => ids.indexOf(id) !== at)).toEqual([])
  expect(rules.match(/^### /gm)).toHaveLength(ids.length)
})

it('has a rule for each id that code, tests and pages cite', () => {
  const cited = citations()
  expect(cited.length).toBeGreaterThanOrEqual(10)
  expect(cited.filter(({ id }) => !ids.includes(id))).toEqual([])
})

it('refers to no rule that does not exist', () => {
  const named = [...rules.matchAll(/\b[CFMNQRST]\d+\b/g)].map(([id]) => id)
  expect(named.filter(id => !ids.includes(id))).toEqual([])
})

it('finds every id of a citation', () => {
  expect(idsIn("PROTOCOL's Q1, Q2 and T3; PROTOCOL\n * N2), LINK_PROTOCOL F1")).toEqual(['Q1', 'Q2', 'T3', 'N2'])
})

function citations(): { file: string; id: string }[] {
  const pages = readdirSync(join(ROOT, 'lib')).filter(name => name.endsWith('.md'))
  const files = [...pages.map(name => join(ROOT, 'lib', name)), ...sources('lib'), ...sources('test')]
  return files
    .filter(file => file !== RULES && file !== import.meta.filename)
    .flatMap(file => idsIn(readFileSync(file, 'utf8')).map(id => ({ file: relative(ROOT, file), id })))
}

function sources(folder: string): string[] {
  return readdirSync(join(ROOT, folder), { recursive: true, encoding: 'utf8' })
    .filter(name => name.endsWith('.ts'))
    .map(name => join(ROOT, folder, name))
}

function idsIn(text: string): string[] {
  return [...text.matchAll(CITATION)].flatMap(([, list]) => (list as string).match(/[A-Z]\d+/g) ?? [])
}
