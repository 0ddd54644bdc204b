/** CommonJS has no `await` outside of functions, so people often pass the promise of `createMesh`. */
import type { Mesh } from '../../index.ts'

export function checkMesh(mesh: Mesh): void {
  if (typeof mesh?.cache === 'function') return
  const given = mesh instanceof Promise ? 'a promise' : typeof mesh
  throw new TypeError(`Expected a mesh, got ${given}. Pass the result of await createMesh({ name: 'shop' }).`)
}
