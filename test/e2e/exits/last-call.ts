/**
 * A program that waits for one call and then prints its outcome. Only a timer completes the call, and nothing else
 * keeps the process alive.
 */
import { writeSync } from 'node:fs'
import { setTimeout } from 'node:timers/promises'
import { createMesh } from '../../../lib/index.ts'
import { cluster } from '../../../lib/testing.ts'

const TIMEOUT_MS = 200

const mesh = await createMesh({ name: 'shop', listen: false })
const never = () => new Promise<string>(() => {})
const cache = mesh.cache('products', { ttl: '1h', backups: 1, loadTimeout: TIMEOUT_MS, load: never })
await cache.set('lamp', 'red')

const calls: Record<string, () => Promise<unknown>> = {
  get: () => cache.get('desk'),
  ready: () => mesh.ready({ members: 2, timeout: TIMEOUT_MS }),
  transaction: async () => {
    const counts = mesh.cache('counts', { ttl: '1h' })
    const all = Array.from({ length: 10 }, () => counts.transaction('visits', run => run('INCR')))
    return (await Promise.all(all)).length
  },
  leave: async () => {
    cache.get('desk').catch(() => {})
    await mesh.leave()
    return mesh.state
  },
  behind: () =>
    new Promise(resolve => mesh.cache('seen', { ttl: '1h', writeBehind: true, writer: resolve }).set('ada', 1)),
  persist: async () => {
    const onDisk = await createMesh({ name: 'script', listen: false, persist: process.argv[3] })
    await setTimeout(TIMEOUT_MS)
    // The next start has to sweep this value, and waits for a timer meanwhile.
    const pages = onDisk.cache('pages', { ttl: '1h' })
    await pages.set('home', 'old', { tags: ['sale'] })
    await pages.invalidateTag('sale')
    return (await onDisk.counter('runs', { ttl: '1h' }).add('all')).value
  },
  stuck: async () => {
    const rows = mesh.cache('rows', { ttl: '1h', load: never, keyFilter: { keys: 10 } })
    const keys = { [Symbol.asyncIterator]: () => ({ next: () => new Promise<never>(() => {}) }) }
    void Promise.allSettled([cache.update('lamp', never), rows.warm(keys), rows.keyFilter.fill(keys)])
    await mesh.leave({ timeout: TIMEOUT_MS })
    return mesh.state
  },
  virtual: async () => {
    const { meshes } = cluster(1, { seed: 1 })
    void meshes[0]?.ready({ members: 2 })
    return 'ended'
  }
}

const outcome = await calls[process.argv[2] ?? '']?.().catch((error: { code: string }) => error.code)
writeSync(1, String(outcome))
