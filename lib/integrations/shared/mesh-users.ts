/** Several applications or mounts of a process may share a mesh that they started from its options. The last one leaves it. */
import type { Mesh } from '../../index.ts'

const users = new WeakMap<Mesh, Set<object>>()

export function addUser(mesh: Mesh, user: object): void {
  users.set(mesh, (users.get(mesh) ?? new Set()).add(user))
}

export async function leaveIfLast(mesh: Mesh, user: object): Promise<void> {
  users.get(mesh)?.delete(user)
  if (!users.get(mesh)?.size) await mesh.leave()
}
