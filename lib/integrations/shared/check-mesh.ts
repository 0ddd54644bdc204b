/**
 * Checks the `mesh` argument of an integration. A common mistake is to pass the promise of `createMesh`, because
 * CommonJS has no top-level `await`.
 */
import type { Mesh } from '../../index.ts'

export function checkMesh(mesh: Mesh): void {
  if (typeof mesh?.cache === 'function') return
  const given = mesh instanceof Promise ? 'a promise' : typeof mesh
  throw new TypeError(`Expected a mesh, got ${given}. Pass the result of await createMesh({ name: 'shop' }).`)
}
