/**
 * Builds the errors for requests to other members that have failed. Each message states what happened, as far as this
 * member can determine it, and what to do. Text from other members is quoted, because errors end up in logs.
 */
import { BackupsError, isMeshError, MeshError } from '../../base/errors.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { Change, ChangeAnswer, MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import type { Topology } from '../../cluster/topology/topology.ts'

/** Resolves the ids of members. The message of an error shows the name of a member, and its fields carry the id. */
export type Names = Pick<Topology, 'nameOf'>

/** The cache or counter of the call. */
interface About {
  readonly name: string
}

const CHANGE_NAMES: Partial<Record<Change['type'], string>> = { remove: 'delete', compareAndSet: 'change' }

const NO_ANSWER_CODES: ReadonlySet<string> = new Set([
  'ERR_MESH_UNAVAILABLE',
  'ERR_MESH_TIMEOUT',
  'ERR_MESH_OVERLOADED',
  'ERR_MESH_NO_QUORUM',
  'ERR_MESH_LEFT'
])

export function listOf(names: Names, members: readonly PeerId[]): string {
  return members.map(id => names.nameOf(id)).join(', ')
}

/**
 * True if the mesh gave no answer: it was unreachable, late or overloaded, or this member has no quorum or has left.
 * An error of the loader counts as an answer.
 */
export function isNoAnswer(error: unknown): boolean {
  return isMeshError(error) && NO_ANSWER_CODES.has(error.code)
}

export function notInTime(names: Names, { name }: About, member: PeerId): MeshError {
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `Member ${names.nameOf(member)} did not answer in time (cache '${name}'). Raise timeout, or look at the health of that member.`,
    { cache: name, member }
  )
}

/**
 * For a read without a loader whose primary has not received the records of its partition in time (replication.md P3).
 */
export function stillSyncing(names: Names, { name }: About, member: PeerId): MeshError {
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `Member ${names.nameOf(member)} has taken over the key, and is still receiving data from other members (cache '${name}'). It cannot tell yet whether the key exists. Try again in a moment.`,
    { cache: name, member }
  )
}

export function overloaded({ name }: About, member?: PeerId): MeshError {
  return new MeshError(
    'ERR_MESH_OVERLOADED',
    `Too many calls to one member are under way, or too many writes wait for the origin (cache '${name}'). Nothing was done; slow down and try again.`,
    member === undefined ? { cache: name } : { cache: name, member }
  )
}

export function unavailable({ name }: About): MeshError {
  return new MeshError(
    'ERR_MESH_UNAVAILABLE',
    `The primary of the key cannot be reached (cache '${name}'). Nothing was done. Try again in a moment.`,
    { cache: name }
  )
}

/** For a call whose deadline passed while it was waiting for a primary. */
export function noPrimary(topology: Pick<Topology, 'dataMembers'>, about: About): MeshError {
  return topology.dataMembers().length === 0 ? noDataMember(about) : unavailable(about)
}

export function noDataMember({ name }: About): MeshError {
  return new MeshError(
    'ERR_MESH_UNAVAILABLE',
    'No member with keys is here. Nothing was done. Try again when one has joined.',
    name === '' ? {} : { cache: name }
  )
}

/** For a write that depends on the old value, whose replicas are all lost (requests.md Q8). */
function replicasLost({ name }: About, { leftMs }: MessageOf<'replicasLost'>): MeshError {
  const otherwise = Number.isFinite(leftMs) ? `in ${Math.ceil(leftMs / 1_000)} s` : 'when all of them have stopped'
  return new MeshError(
    'ERR_MESH_UNAVAILABLE',
    `All members that held the key were lost a moment ago (cache '${name}'). They may only be cut off, and this write would then replace their value. Nothing was done. Try again: this ends when one of them is back, or ${otherwise}. To start anew at once, set or delete the key, or reset the counter.`,
    { cache: name }
  )
}

/** For a write that depends on the old value, which another region may not have sent yet (regions.md R8). */
function regionNotSynced({ name }: About, { region, leftMs }: MessageOf<'regionNotSynced'>): MeshError {
  const seconds = Math.ceil(leftMs / 1_000)
  return new MeshError(
    'ERR_MESH_UNAVAILABLE',
    `This region has started a moment ago, and the region ${JSON.stringify(region)} is still sending its values (cache '${name}'). This write might replace one of them. Nothing was done. Try again: this ends when all are here, or in ${seconds} s. To start anew at once, set or delete the key.`,
    { cache: name }
  )
}

/** For a write that its primary has refused. */
export function notMade(about: About, reply: MessageOf<'tooLarge' | 'replicasLost' | 'regionNotSynced'>): MeshError {
  if (reply.type === 'tooLarge') return tooLarge(about, reply)
  return reply.type === 'replicasLost' ? replicasLost(about, reply) : regionNotSynced(about, reply)
}

/**
 * For a write that may have been applied. `isRepeatable`: applying it twice has the same effect as applying it once.
 */
export function outcomeUnknown(
  names: Names,
  { name }: About,
  member: PeerId,
  why: string,
  isRepeatable: boolean
): MeshError {
  const todo = isRepeatable ? 'Try again, or read the key' : 'Read the key before you try again'
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `Member ${names.nameOf(member)} ${why} (cache '${name}'): the outcome is unknown. ${todo}.`,
    { cache: name, member, outcome: 'unknown', retryable: isRepeatable }
  )
}

/** For a write whose deadline was shorter than the lease of a holder that did not answer (near-cache.md N3). */
export function holderLate(names: Names, { name }: About, member: PeerId, isRepeatable: boolean): MeshError {
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `The write has reached its primary, but member ${names.nameOf(member)} has not confirmed it in time (cache '${name}'). That member may return its near copy of the old value for up to 2 s. Raise timeout to wait for that, or look at the health of that member.`,
    { cache: name, member, outcome: 'unknown', retryable: isRepeatable }
  )
}

/** For a write that was applied, but acknowledged by fewer backups than its caller required. */
export function tooFewBackups(
  names: Names,
  { name }: About,
  member: PeerId,
  change: Change['type'],
  { acked, wanted, missing }: MessageOf<'underReplicated'>,
  isRepeatable: boolean
): BackupsError {
  const late = missing.map(id => JSON.stringify(names.nameOf(id))).join(', ')
  const who = missing.length === 0 ? 'there is no further member that could' : `still missing: ${late}`
  const todo =
    change === 'remove'
      ? 'A backup without it may return the deleted value if it becomes the primary: delete again.'
      : 'A backup may be slow, or out of memory. The write stays, and is copied as soon as possible: wait with waitForBackups, read the key, or lower backupAcks.'
  return new BackupsError(
    `The primary of the key, ${names.nameOf(member)}, has made this ${CHANGE_NAMES[change] ?? change} (cache '${name}'), and ${acked} of ${wanted} backups have it; ${who}. ${todo}`,
    { written: true, acked, wanted, missing },
    { cache: name, member, retryable: isRepeatable }
  )
}

/** For a value that its primary can never store, because it is above the limit of the cache or member. */
function tooLarge({ name }: About, { recordBytes, recordBytesMax }: MessageOf<'tooLarge'>): MeshError {
  return new MeshError(
    'ERR_MESH_VALUE_TOO_LARGE',
    `Expected a value that takes at most ${recordBytesMax} bytes, which is all the memory that its primary has for '${name}', got one that takes ${recordBytes} with its key and overhead. Nothing was done. Raise maxBytes of '${name}' or the memory of its members, or cache something smaller.`,
    { cache: name }
  )
}

export function unexpected({ name }: About, reply: Reply | ChangeAnswer): MeshError {
  if (reply.type === 'overloaded') return overloaded({ name })
  const why = reply.type === 'internalError' ? JSON.stringify(reply.reason) : `a reply of type ${reply.type}`
  return new MeshError(
    'ERR_MESH_UNAVAILABLE',
    `The primary of the key could not serve the request (cache '${name}'): ${why}.`,
    { cache: name }
  )
}

/** The pause before a request to an overloaded member is retried. */
export const OVERLOADED_PAUSE_MS = 100
