/** Whatever `JSON.parse` returns comes back equal, whichever way it takes through a mesh. */
import { deepStrictEqual } from 'node:assert'
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { keysHeldBy, loseLinksTo } from '../support/copied.ts'
import { mesh, products, withProducts } from '../support/scenario.ts'
import { json } from './arbitrary-value.ts'

const PRIMARY = 0
const BACKUP = 1
const READER = 2
const LATE_READER = 3

const EXAMPLES = [
  'null',
  '"Nice lamp \\ud83d"',
  '{"__proto__":{"admin":true},"\\ude00":[-0,1e999]}',
  // This one is large enough to be compressed.
  `{"__proto__":"${'lamp \\ud83d'.repeat(500)}"}`
]

/** Starts a mesh whose loader parses the document of a key. All keys have the same primary and the same backup. */
async function meshWith(documents: readonly string[], options: object) {
  const documentOf = new Map<string, string>()
  const parse = (key: string): unknown => JSON.parse(documentOf.get(key) as string)
  const t = await withProducts(4, 124, { ...options, load: parse })
  const keys = keysHeldBy(t, documents.length, PRIMARY, BACKUP)
  for (const [i, key] of keys.entries()) documentOf.set(key, documents[i] as string)

  async function expectReads(reader: number, from: 'Local' | 'Primary' | 'Near' | 'Backup'): Promise<void> {
    for (const key of keys) expectSame(await t.until(products(t, reader).get(key)), parse(key))
    expect(mesh(t, reader).stats()[`reads${from}Total`]).toBe(keys.length)
  }

  return { t, keys, parse, expectReads }
}

function expectSame(actual: unknown, expected: unknown): void {
  deepStrictEqual(actual, expected)
  // This compares the order of the keys.
  expect(JSON.stringify(actual)).toBe(JSON.stringify(expected))
}

function forAllDocuments(check: (documents: readonly string[]) => Promise<void>): Promise<void> {
  const documents = fc.array(json, { minLength: 1, maxLength: 40, size: 'max' })
  return fc.assert(fc.asyncProperty(documents, check), { numRuns: 6, examples: [[EXAMPLES]] })
}

it.for([
  ['a loader', {}],
  ['set', {}],
  ['update', {}],
  ['a loader', { values: 'frozen', compress: true }],
  ['set', { values: 'frozen', compress: true }]
] as const)(
  'JSON that is stored by %s with %j comes back from the primary, a near copy and a backup',
  { tags: ['long'] },
  ([way, options]) =>
    forAllDocuments(async documents => {
      const { t, keys, parse, expectReads } = await meshWith(documents, options)
      const writer = products(t, BACKUP)
      for (const key of keys) {
        if (way === 'a loader') expectSame(await t.until(writer.get(key)), parse(key))
        else if (way === 'set') await t.until(writer.set(key, parse(key)))
        else await t.until(writer.update(key, () => parse(key)))
      }
      await expectReads(PRIMARY, 'Local')
      await expectReads(READER, 'Primary')
      await expectReads(READER, 'Near')
      loseLinksTo(t, PRIMARY)
      await t.run(5)
      await expectReads(LATE_READER, 'Backup')
    })
)

it('JSON that is published arrives as it was', { tags: ['long'] }, () =>
  forAllDocuments(async documents => {
    const t = await withProducts(2, 125)
    const received: unknown[] = []
    mesh(t, 1)
      .topic('documents')
      .subscribe(message => void received.push(message))
    await t.run('3s')
    const messages = documents.map(document => JSON.parse(document))
    for (const message of messages) mesh(t, 0).topic('documents').publish(message)
    await t.run('1s')
    expectSame(received, messages)
  })
)
