import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { Agent, interceptors, request } from 'undici'
import { afterAll, expect, it, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { expectPrinted } from './printed.ts'
import { meshStore, type Page } from './undici-store.ts'

const mesh = await createMesh({ name: 'undici', listen: false, log: false })
const pages = mesh.cache<Page, string[]>('http', { ttl: '1d' })
const dispatcher = new Agent().compose(interceptors.deduplicate(), interceptors.cache({ store: meshStore(pages) }))

const requested: string[] = []
/** The path is the size of the response in bytes. */
const server = createServer(({ url = '' }, response) => {
  requested.push(url)
  response.setHeader('cache-control', 'public, max-age=60').end(Buffer.alloc(Number(url.slice(1))))
})
await once(server.listen(0, '127.0.0.1'), 'listening')
const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`

afterAll(async () => {
  await dispatcher.close()
  server.close()
  await mesh.leave()
})

async function download(bytes: number): Promise<number> {
  const { body } = await request(`${origin}/${bytes}`, { dispatcher })
  return (await body.arrayBuffer()).byteLength
}

it('answers a repeated request from the mesh', async () => {
  await download(100)
  await vi.waitUntil(() => pages.has([origin, 'GET', '/100']), 30_000)
  expect(await download(100)).toBe(100)
  expect(requested.filter(path => path === '/100')).toHaveLength(1)
})

it('passes a large download on without collecting it', async () => {
  const set = vi.spyOn(pages, 'set')
  expect(await download(5_000_000)).toBe(5_000_000)
  // A collected body would have been offered to the cache before this one.
  await download(200)
  await vi.waitUntil(() => set.mock.calls.length > 0, 30_000)
  expect(set.mock.calls.map(([key]) => key[2])).toEqual(['/200'])
})

it('is the store that the guide shows', () => expectPrinted('undici-store.ts'))
