/** What the dashboard and the command line say about members that have no quorum, or cannot reach their witness. */
import type { MemberStats } from '../../index.ts'

/** A longer list of names ends with the number of the others. */
const NAMES_MAX = 4

const LIST = new Intl.ListFormat('en-GB')

/** The quorum of one member. */
export interface QuorumState {
  /** False while its reads bypass the cache and its writes fail. */
  readonly hasQuorum: boolean
  /** The names of the members that it cannot reach. Empty while it has a quorum. */
  readonly missingMembers: readonly string[]
  /** True while its witness does not answer. */
  readonly isWitnessUnreachable: boolean
}

type Named = QuorumState & { readonly name: string }

/** Without a report, no problem is known. */
export function quorumOf(report: MemberStats | undefined): QuorumState {
  return {
    hasQuorum: report?.stats.withoutQuorum !== 1,
    missingMembers: report?.missingMembers ?? [],
    isWitnessUnreachable: report?.stats.witnessUnreachable === 1
  }
}

/** The sentences of one notice for each problem. Members that have the same problem share a notice. */
export function quorumNotices(members: readonly Named[]): string[][] {
  const withoutQuorum = members.filter(({ hasQuorum }) => !hasQuorum)
  const sides = Map.groupBy(withoutQuorum, ({ missingMembers }) => listOf(missingMembers))
  const withoutWitness = members.filter(({ isWitnessUnreachable }) => isWitnessUnreachable)
  return [
    ...[...sides].map(([missing, side]) => noQuorumNotice(side, missing)),
    ...(withoutWitness.length > 0 ? [noWitnessNotice(withoutWitness)] : [])
  ]
}

/** `missing` is empty if the members wait for others that they have never seen. */
function noQuorumNotice(side: readonly Named[], missing: string): string[] {
  const [has, they, their] = side.length === 1 ? ['has', 'It', 'Its'] : ['have', 'They', 'Their']
  return [
    `${namesOf(side)} ${has} no quorum.`,
    ...(missing === '' ? [] : [`${they} cannot reach ${missing}.`]),
    `${their} reads bypass the cache, and ${their.toLowerCase()} writes fail.`
  ]
}

function noWitnessNotice(members: readonly Named[]): string[] {
  return [
    `${namesOf(members)} cannot reach the witness.`,
    'Until it is back, only a majority of the members can serve.'
  ]
}

function namesOf(members: readonly Named[]): string {
  return listOf(members.map(({ name }) => name))
}

function listOf(names: readonly string[]): string {
  const sorted = names.toSorted((a, b) => a.localeCompare(b, 'en', { numeric: true }))
  if (sorted.length <= NAMES_MAX) return LIST.format(sorted)
  return LIST.format([...sorted.slice(0, NAMES_MAX - 1), `${sorted.length - NAMES_MAX + 1} others`])
}
