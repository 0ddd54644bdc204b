/**
 * The format of the rows of a witness (membership.md M12).
 *
 *   id            data                                                             its version rises
 *   a member id   {"name":"web-1[17]","machine":"…","addresses":["10.0.0.5:7700"]}   every 2 s, while that member runs
 *   voters:3fa9…  {"ids":["…","…"]}                                                with each change of the list
 *
 * Whoever can write the table may put anything into it, so a malformed row counts as one without content.
 */
import type { Address, PeerId } from '../../base/ports/transport.ts'
import type { WitnessRow } from '../../base/ports/witness.ts'
import { attempt, fieldOf, isObject } from '../../base/thrown.ts'
import { MEMBERS_MAX } from '../rpc/fields.ts'

const LIST_PREFIX = 'voters:'
/** 64 bits of the derived secret, which is hexadecimal. */
const LIST_SUFFIX_LENGTH = 16
const ADDRESSES_MAX = 32
/** The limit of a member id on the wire. Names and addresses are shorter too. */
const TEXT_BYTES_MAX = 256

/** The members that vote. Version 0 means that no list is known. */
export interface VoterList {
  readonly version: number
  readonly ids: readonly PeerId[]
}

export const NO_VOTERS: VoterList = { version: 0, ids: [] }

/** What the row of a member says about it. */
export interface RowContent {
  readonly name: string | undefined
  /** See `MachineFacts.machineId`. */
  readonly machine: string | undefined
  readonly addresses: readonly Address[]
}

export function memberRow(id: PeerId, version: number, { name, machine, addresses }: RowContent): WitnessRow {
  return { id, version, data: JSON.stringify({ name, machine, addresses }) }
}

export function contentOf({ data }: WitnessRow): RowContent {
  const parsed: unknown = attempt(() => JSON.parse(data))
  return {
    name: stringsIn(parsed, 'name')[0],
    machine: stringsIn(parsed, 'machine')[0],
    addresses: stringsIn(parsed, 'addresses').slice(0, ADDRESSES_MAX)
  }
}

/**
 * The addresses of the members. The command line uses it too.
 *
 * @hidden
 */
export function addressesIn(rows: readonly WitnessRow[]): Address[] {
  return rows.flatMap(row => contentOf(row).addresses)
}

/**
 * The ids under which a process stores its list of voters: one for each of its derived secrets, or a constant one for
 * an open mesh. They are sorted, so that their order does not depend on that of the option `secret`.
 */
export function listIdsOf(derivedSecrets: readonly string[]): string[] {
  if (derivedSecrets.length === 0) return [`${LIST_PREFIX}insecure`]
  return derivedSecrets.map(secret => LIST_PREFIX + secret.slice(0, LIST_SUFFIX_LENGTH)).sort()
}

export function isList({ id }: WitnessRow): boolean {
  return id.startsWith(LIST_PREFIX)
}

export function listRow(id: string, { version, ids }: VoterList): WitnessRow {
  return { id, version, data: JSON.stringify({ ids }) }
}

export function votersIn(row: WitnessRow | undefined): VoterList {
  if (row === undefined) return NO_VOTERS
  const parsed: unknown = attempt(() => JSON.parse(row.data))
  return { version: row.version, ids: stringsIn(parsed, 'ids').slice(0, MEMBERS_MAX) }
}

function stringsIn(parsed: unknown, field: string): string[] {
  const values = isObject(parsed) ? [fieldOf(parsed, field)].flat() : []
  return [...new Set(values)].filter(isShortText)
}

function isShortText(value: unknown): value is string {
  return typeof value === 'string' && Buffer.byteLength(value) <= TEXT_BYTES_MAX
}
