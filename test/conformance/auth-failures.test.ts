/**
 * Two processes that should share a cache, but differ in their secret or in the name of the mesh. Both operators must
 * learn why. Neither is unready, because any user of this machine could refuse a process.
 */
import { expect, it, vi } from 'vitest'
import { noLog } from '../../lib/base/ports/runtime.ts'
import { createMesh, type MeshOptions, seeds } from '../../lib/index.ts'

const SECRET = 'b2xkIHNlY3JldCBvZiB0aGlzIHRlc3QsIG5vdCByYW5kb20='
const OTHER_SECRET = 'bmV3IHNlY3JldCBvZiB0aGlzIHRlc3QsIG5vdCByYW5kb20='

/** Starts a member, and collects its warnings by their codes. */
async function started(options: MeshOptions, addresses: readonly string[]) {
  const warnings: Record<string, string> = {}
  const warn = (line: object, message: string): void => {
    warnings[(line as { code: string }).code] = message
  }
  const log = { ...noLog, warn }
  const mesh = await createMesh({ ...options, listen: '127.0.0.1:0', discovery: [seeds(addresses)], log })
  // A process has only one mesh of a name. Here, each mesh stands for a process of its own.
  const running = (globalThis as Record<symbol, unknown>)[Symbol.for('cachemesh.running')] as Map<string, unknown>
  running.delete(options.name)
  return { mesh, warnings, [Symbol.asyncDispose]: async () => void (await mesh.leave()) }
}

// The cases wait for seconds, so they run at the same time. For that, each has a name of its own.
it.concurrent.each<[string, MeshOptions, MeshOptions]>([
  ['the later one has no secret', { name: 'a', secret: SECRET }, { name: 'a' }],
  ['only the later one has a secret', { name: 'b' }, { name: 'b', secret: SECRET }],
  ['the later one is open to all', { name: 'c', secret: SECRET }, { name: 'c', insecure: true }],
  ['the later one has another secret', { name: 'd', secret: SECRET }, { name: 'd', secret: OTHER_SECRET }],
  ['the later one has another name', { name: 'e', secret: SECRET }, { name: 'store', secret: SECRET }]
])('both processes warn if %s, and stay ready', async (_, earlier, later) => {
  await using first = await started(earlier, [])
  const address = first.mesh.members[0]?.addresses[0] as string
  await using second = await started(later, [address])
  await vi.waitFor(() => {
    expect(first.warnings).toEqual({
      CACHEMESH_AUTH_FAILED: expect.stringContaining('refused a process at 127.0.0.1 that wants to join')
    })
    expect(second.warnings).toEqual({
      CACHEMESH_ALONE: expect.stringContaining(`${address}: it has another secret, or none, or its mesh has`)
    })
  }, 60_000)
  expect([first, second].map(({ mesh }) => mesh.health().ready.ok)).toEqual([true, true])
})
