/** The primary of a key. Placement depends only on the view, so a test can know the primary in advance. */

import { LRUCache } from 'lru-cache'
import type { Member } from '../../lib/api/member.ts'
import { encodeKey, type Key } from '../../lib/base/codec/keys.ts'
import { partitionOf, saltOf } from '../../lib/cluster/placement/hash.ts'
import { buildTable, digestOf, type PartitionTable } from '../../lib/cluster/placement/partition-table.ts'
import { cacheSaltOf } from '../../lib/cluster/placement/partitioner.ts'
import { namespaceOf } from '../../lib/cluster/topology/cache-definition.ts'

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

/** Keys of a cache or a counter that all lie in the partitions below `partitions`. */
export function keysOfFirstPartitions(mesh: string, namespace: string, count: number, partitions: number): string[] {
  const salt = cacheSaltOf(namespace, saltOf(mesh))
  const keys: string[] = []
  for (let i = 0; keys.length < count; i++)
    if (partitionOf(encodeKey(`${i}`, namespace), salt) < partitions) keys.push(`${i}`)
  return keys
}

export function placedEncoded(
  mesh: string,
  members: readonly Member[],
  cache: string,
  encodedKeys: readonly string[]
): string[] {
  const table = tableOf(mesh, members, 1)
  const cacheSalt = cacheSaltOf(namespaceOf(cache, 1), saltOf(mesh))
  return encodedKeys.map(key => table.primary(partitionOf(key, cacheSalt)) as string)
}

const tables = new LRUCache<string, PartitionTable>({ max: 64 })

/** Tests ask for one key after the other, and a table takes milliseconds. */
export function tableOf(mesh: string, members: readonly Member[], ranks: number): PartitionTable {
  const key = `${mesh} ${digestOf(members)} ${ranks}`
  const table = tables.get(key) ?? buildTable(members, saltOf(mesh), ranks)
  tables.set(key, table)
  return table
}
