/** Runs one case of `pages.test.ts`: node pages-program.js <case> <folder> */
import { deepStrictEqual, ok } from 'node:assert'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Cache, createMesh, local, type Mesh } from 'cachemesh'
import { release } from '../../../lib/base/memory.ts'
import { PageAllocator, pages } from '../../../lib/base/pages.ts'

const MB = 1024 ** 2
/** The store returns these from its pool, as a copy of their own, and without a copy. */
const LENGTHS = [100, 20_000, 200_000]

const [name, folder] = process.argv.slice(2) as [string, string]

function isMapped({ buffer }: Uint8Array): boolean {
  return 'resizable' in buffer && buffer.resizable === true
}

const textCodec = {
  encode: (value: unknown) => new TextEncoder().encode(value as string),
  decode(bytes: Uint8Array) {
    ok(!isMapped(bytes), 'a codec gets ordinary memory')
    return new TextDecoder().decode(bytes)
  }
}

interface Sample {
  readonly cache: 'plain' | 'compressed' | 'custom'
  readonly key: string
  readonly value: unknown
}

function samplesOf(length: number): Sample[] {
  const bytes = randomBytes(length)
  const text = `é${bytes.toString('hex')}`
  const values: [Sample['cache'], unknown][] = [
    ['plain', bytes],
    ['plain', new Uint8Array(bytes)],
    ['plain', { text, bytes }],
    ['plain', new Map([['bytes', new Uint8Array(bytes)]])],
    ['compressed', text],
    ['custom', text]
  ]
  return values.map(([cache, value], i) => ({ cache, key: `${length} ${i}`, value }))
}

function cachesOf(mesh: Mesh): Record<Sample['cache'], Cache<unknown>> {
  return {
    plain: mesh.cache('plain', { ttl: '1h' }),
    compressed: mesh.cache('compressed', { ttl: '1h', compress: true }),
    custom: mesh.cache('custom', { ttl: '1h', codec: textCodec })
  }
}

function bytesIn(value: unknown): Uint8Array[] {
  if (value instanceof Uint8Array) return [value]
  if (value instanceof Map) return [...value.values()].flatMap(bytesIn)
  return typeof value === 'object' && value !== null ? Object.values(value).flatMap(bytesIn) : []
}

async function check(mesh: Mesh, samples: readonly Sample[]): Promise<void> {
  const caches = cachesOf(mesh)
  for (const { cache, key, value } of samples) {
    for (const found of [await caches[cache].get(key), ...(await caches[cache].getMany([key]))]) {
      deepStrictEqual(found, value)
      ok(!bytesIn(found).some(isMapped), 'the application gets ordinary memory')
    }
  }
}

function start(thread: boolean): Promise<Mesh> {
  const discovery = [local({ dir: join(folder, 'members') })]
  return createMesh({
    name: 'pages',
    discovery,
    persist: join(folder, 'files'),
    thread,
    requestTimeout: '30s',
    log: false
  })
}

const cases: Record<string, () => Promise<void> | void> = {
  /** The values pass from the store of the thread to a socket and the disk. After the restart, they are decoded in place. */
  async values() {
    const samples = LENGTHS.flatMap(samplesOf)
    const first = await start(true)
    const caches = cachesOf(first)
    for (const { cache, key, value } of samples) await caches[cache].set(key, value, { tags: ['größe'] })
    await check(first, samples)
    await first.leave()

    const second = await start(false)
    await check(second, samples)
    await second.leave()
  },

  /** Every other block stays, so `malloc` could not shrink its heap. */
  release() {
    const blocks = Array.from({ length: 2_000 }, () => pages.allocate(70_000).fill(1))
    const fullBytes = process.memoryUsage.rss()
    for (const block of blocks.filter((_, i) => i % 2 === 0)) release(block)
    const freedBytes = fullBytes - process.memoryUsage.rss()
    ok(freedBytes > 50 * MB, `the RSS has fallen by only ${freedBytes} bytes`)
  },

  /** One block is released and one is lost. Each must give its mapping back exactly once. */
  async collect() {
    const allocator = new PageAllocator(1)
    const collect = async () => {
      await sleep(10)
      globalThis.gc?.()
      await sleep(10)
    }
    release(allocator.allocate(MB))
    allocator.allocate(MB)
    let block = allocator.allocate(MB)
    for (let attempt = 0; attempt < 100 && !isMapped(block); attempt++) {
      await collect()
      block = allocator.allocate(MB)
    }
    await collect()
    deepStrictEqual([allocator.allocate(MB), block].map(isMapped), [false, true])
  }
}

await (cases[name] as () => Promise<void>)()
console.log('done')
