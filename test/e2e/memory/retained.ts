/** Uses a cache in 1,000 requests of 100 KB each, and prints the MB of heap that stay. It needs `--expose-gc`. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { createMesh } from '../../../lib/index.ts'

const OPTIONS = {
  near: { near: true, values: 'frozen' as const },
  writeBehind: { writeBehind: true, writer: () => new Promise<void>(() => {}) }
}

function heapMb(): number {
  globalThis.gc?.()
  return process.memoryUsage().heapUsed / 1e6
}

const mesh = await createMesh({ name: 'retained', listen: false, log: false })
const cache = mesh.cache<number>('values', { ttl: '1h', ...OPTIONS[process.argv[2] as keyof typeof OPTIONS] })
const requests = new AsyncLocalStorage<string>()
const beforeMb = heapMb()
for (let i = 0; i < 1_000; i++) {
  const body = Buffer.alloc(100_000, `${i} `).toString()
  const key = body.slice(0, 20)
  await requests.run(body, () => cache.set(key, i).then(() => cache.get(key)))
}
process.stdout.write(String(heapMb() - beforeMb), () => process.exit())
