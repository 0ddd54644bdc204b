/** A simulated mesh with a witness, and ways to see who serves. */
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { WitnessRow } from '../../../lib/base/ports/witness.ts'
import { isList, votersIn } from '../../../lib/cluster/witness/witness-rows.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { mesh, withProducts } from '../../support/scenario.ts'

/** The members find each other only through the witness. */
export function withWitness(size: number, seed: number, options: Partial<ClusterOptions> = {}): Promise<Cluster> {
  return withProducts(size, seed, {}, { witness: true, seeds: [], newIds: true, ...options })
}

export const rowsOf = (t: Cluster, region = '') =>
  t.witness?.rowsOf({ mesh: 'sim', region }) ?? new Map<string, WitnessRow>()
export const votersOf = (t: Cluster, region = '') => votersIn(rowsOf(t, region).values().find(isList)).ids
export const idsOf = (t: Cluster, ...indexes: number[]) => indexes.map(index => mesh(t, index).id)
export const serving = (t: Cluster) =>
  [...t.meshes.keys()].filter(index => t.isAlive(index) && mesh(t, index).hasQuorum)

/** The values of the event `quorum` from now on. */
export function changesOf(member: Mesh): boolean[] {
  const changes: boolean[] = []
  member.on('quorum', hasQuorum => changes.push(hasQuorum))
  return changes
}

export function warningsOf(member: Mesh, code: string): string[] {
  const { warnings } = member.memberStats()
  return warnings.filter(warning => warning.code === code).map(({ message }) => message)
}

export const readyOf = (t: Cluster) =>
  [...t.meshes.keys()].filter(index => t.isAlive(index) && mesh(t, index).health().ready.ok)

/** Runs for this time, and returns each distinct result of `look`, in order. */
export async function statesOf<T>(t: Cluster, ms: number, look: (t: Cluster) => T): Promise<T[]> {
  const states = new Map<string, T>()
  for (const untilMs = t.now + ms; t.now < untilMs; await t.run(50)) states.set(JSON.stringify(look(t)), look(t))
  return [...states.values()]
}
