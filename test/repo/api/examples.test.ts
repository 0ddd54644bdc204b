/**
 * Compiles every `@example` of the API reference, each as a module of its own.
 *
 * @module-tag long
 */
import { spawnSync } from 'node:child_process'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { apiPages, methodsOf, ROOT } from './contents.ts'

// This is inside the project, so that the examples find its packages.
const FOLDER = join(ROOT, '.artifacts/api-examples')

/** What the examples take for granted. The index of the reference tells readers about it. */
const SURROUNDINGS = `
import type { Cache, Counter, LoadingCache, Mesh, Topic } from 'cachemesh'
import type { Locks } from 'cachemesh/lock'
import type { Following } from 'cachemesh/postgres'
import type { Cluster } from 'cachemesh/testing'

declare global {
  interface Product { id: string; name: string; price: number; version: number }
  const mesh: Mesh
  const products: LoadingCache<Product | undefined>
  const carts: Cache<string[]>
  const pages: Cache<string>
  const hits: Counter
  const news: Topic<string>
  const locks: Locks
  const following: Following
  const t: Cluster
  const app: import('express').Express
  const db: {
    product(id: string, options?: { signal: AbortSignal }): Promise<Product | undefined>
    products(ids: readonly string[]): Promise<(Product | undefined)[]>
    productIds(): AsyncIterable<string>
    bestsellerIds(): Promise<string[]>
    price(id: string, currency: string): Promise<number>
    saveProduct(product: Partial<Product>): Promise<Product>
    search(query: { text: string; page?: number }): Promise<Product[]>
    query(sql: string, values?: unknown[]): Promise<unknown>
  }
  function render(url: string, signal?: AbortSignal): Promise<string>
  function importProducts(signal: AbortSignal, token?: number): Promise<void>
  function relayOutbox(signal: AbortSignal): Promise<void>
}
`

const TSCONFIG = {
  extends: '../../tsconfig.json',
  compilerOptions: { noEmit: true, declaration: false, noUnusedLocals: false, noUnusedParameters: false },
  include: ['*.ts', '../../lib/**/*.d.ts']
}

it('the examples compile under the strictest settings', () => {
  rmSync(FOLDER, { recursive: true, force: true })
  mkdirSync(FOLDER, { recursive: true })
  writeFileSync(join(FOLDER, 'tsconfig.json'), JSON.stringify(TSCONFIG))
  writeFileSync(join(FOLDER, 'surroundings.ts'), SURROUNDINGS)
  const examples = apiPages()
    .flatMap(({ declarations }) => [...declarations, ...declarations.flatMap(methodsOf)])
    .flatMap(({ name, doc }) => doc.examples.map(code => ({ name, code })))
  for (const [i, { name, code }] of examples.entries()) writeFileSync(join(FOLDER, `${name}-${i}.ts`), code)

  const tsc = join(ROOT, 'node_modules/typescript/bin/tsc')
  const { status, stdout } = spawnSync(process.execPath, [tsc, '-p', FOLDER], { encoding: 'utf8' })
  expect(examples.length).toBeGreaterThan(100)
  expect({ status, stdout }).toEqual({ status: 0, stdout: '' })
})
