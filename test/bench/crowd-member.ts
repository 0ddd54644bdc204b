/** One process of `npm run bench -- crowd`. It reports when it has joined, and then after each message. */
export interface CrowdReport {
  /** For `import` and `createMesh`. */
  readonly joinMs: number
  readonly members: number
  /** The share of one core since the report before. */
  readonly share: number
  readonly heapBytes: number
}

process.on('disconnect', () => process.exit())
let since = { ms: performance.now(), usage: process.cpuUsage() }
const { createMesh } = await import('cachemesh')
const mesh = await createMesh({ name: process.argv[2] as string, memory: '32mb', log: false })
mesh.cache('products', { ttl: '1h' })
const joinMs = performance.now() - since.ms

function report(): void {
  const { user, system } = process.cpuUsage(since.usage)
  const share = (user + system) / 1_000 / (performance.now() - since.ms)
  const heapBytes = process.memoryUsage().heapUsed
  process.send?.({ joinMs, members: mesh.members.length, share, heapBytes } satisfies CrowdReport)
  since = { ms: performance.now(), usage: process.cpuUsage() }
}

process.on('message', report)
report()
