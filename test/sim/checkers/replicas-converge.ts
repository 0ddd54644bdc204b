import type { StoredRecord } from '../../../lib/store/record.ts'
import type { Knobs } from '../knobs.ts'
import { type Checker, type StoredKey, Violation } from './checker.ts'

/**
 * In a settled mesh, all replicas of a key have the same record, or the same tombstone. No other member has one.
 * `replica-count.ts` judges missing backups.
 */
export function replicasConverge(
  { pressure, longSplits }: Pick<Knobs, 'pressure'> & Partial<Pick<Knobs, 'longSplits'>>,
  isExcused: (storedKey: StoredKey) => boolean = () => false
): Checker {
  // If members are short of memory, the primary may lack a record that a backup still has.
  const mayBeMissing = (storedKey: StoredKey): boolean =>
    pressure || (longSplits === true && isLeftByExpiry(storedKey)) || isExcused(storedKey)
  return {
    recordsSettled: ({ storedKeys }) => {
      for (const storedKey of storedKeys) judge(storedKey, mayBeMissing)
    }
  }
}

/**
 * With `longSplits`, the tombstones of all deletes have expired by the end, so those that remain were left by expired
 * values. Each replica makes such a tombstone itself, and after a merge they may expire at different times (deletes.md
 * T1). The key is absent at all of them either way.
 */
export function isLeftByExpiry({ records }: StoredKey): boolean {
  return records.values().every(({ kind }) => kind === 'tombstone')
}

function judge(storedKey: StoredKey, mayBeMissing: (storedKey: StoredKey) => boolean): void {
  const { cache, key, ranking, records } = storedKey
  const name = `${cache}/${key}`
  const [first, ...others] = records
  if (first === undefined) return
  for (const [id, record] of others)
    if (!isSame(record, first[1]))
      throw new Violation(
        'replicas converge',
        `${name} is ${describe(first[1])} at ${first[0]} and ${describe(record)} at ${id}`
      )
  for (const [id, record] of records) {
    const rank = ranking.indexOf(id)
    if (rank === -1 || rank > record.backups)
      throw new Violation(
        'only replicas hold',
        `${id} holds ${describe(record)} of ${name}, whose ranking is ${ranking}`
      )
  }
  if (!records.has(ranking[0] as string) && !mayBeMissing(storedKey))
    throw new Violation(
      'replicas converge',
      `${name} is ${describe(first[1])} at ${first[0]} and nothing at ${ranking[0]}`
    )
}

/** A tombstone may take the place of an evicted or expired value under the same version. */
function isSame(a: StoredRecord, b: StoredRecord): boolean {
  return a.stamp === b.stamp && (a.kind !== b.kind || Buffer.from(a.bytes).equals(b.bytes))
}

function describe({ kind, stamp, backups }: StoredRecord): string {
  return `${kind} ${stamp} (${backups} backups)`
}
