import { expect, it } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { cluster } from '../../../lib/testing.ts'

/** Runs the synchronous part of `start` as an older Node would. */
function withoutGetOrInsert<T>(start: () => T): T {
  const descriptor = Object.getOwnPropertyDescriptor(Map.prototype, 'getOrInsert') as PropertyDescriptor
  Reflect.deleteProperty(Map.prototype, 'getOrInsert')
  try {
    return start()
  } finally {
    Object.defineProperty(Map.prototype, 'getOrInsert', descriptor)
  }
}

it('names the version of Node that a mesh or a simulated cluster needs', async () => {
  const message = `Node.js 26 or later is required for cachemesh, but this is ${process.version}`
  await expect(withoutGetOrInsert(() => createMesh({ name: 'old' }))).rejects.toThrow(message)
  expect(() => withoutGetOrInsert(() => cluster(1, { seed: 1 }))).toThrow(message)
})
