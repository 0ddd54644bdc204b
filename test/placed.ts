/** The primary of a key. Placement depends only on the view, so a test can know the primary in advance. */

import type { Member } from '../lib/api/member.ts'
import { encodeKey, type Key } from '../lib/codec/keys.ts'
import { partitionOf, saltOf } from '../lib/placement/hash.ts'
import { buildTable } from '../lib/placement/partition-table.ts'
import { cacheSaltOf } from '../lib/placement/partitioner.ts'
import { namespaceOf } from '../lib/topology/cache-definition.ts'

/** Returns the id of the primary of each key. All keys share one partition table. */
export function placed(mesh: string, members: readonly Member[], cache: string, keys: readonly Key[]): string[] {
  return placedEncoded(
    mesh,
    members,
    cache,
    keys.map(key => encodeKey(key, cache))
  )
}

/** Keys that all lie in one partition. */
export function keysOfOnePartition(mesh: string, cache: string, count: number, partition = 0): string[] {
  const salt = cacheSaltOf(namespaceOf(cache, 1), saltOf(mesh))
  const keys: string[] = []
  for (let i = 0; keys.length < count; i++)
    if (partitionOf(encodeKey(`${i}`, cache), salt) === partition) keys.push(`${i}`)
  return keys
}

export function placedEncoded(
  mesh: string,
  members: readonly Member[],
  cache: string,
  encodedKeys: readonly string[]
): string[] {
  const salt = saltOf(mesh)
  const table = buildTable(members, salt, 1)
  const cacheSalt = cacheSaltOf(namespaceOf(cache, 1), salt)
  return encodedKeys.map(key => table.primary(partitionOf(key, cacheSalt)) as string)
}
