/**
 * Reads the changes that the triggers have noted.
 *
 * A transaction gets its number when it begins to write, and others may commit before it. So "all after the last one that
 * was read" would skip the changes of long transactions. A place is therefore a snapshot of PostgreSQL, which knows the
 * transactions that were open:
 *
 *   reader   snapshot A: 7 is open          snapshot B: all that B sees and A did not see
 *   7        ── writes ───────────────── commits ─┐
 *   8        ────── writes, commits ─┐            └▶ read with B
 *                                    └▶ read with A, at once
 *
 * So each change is read as soon as it is committed, also while another transaction stays open for hours.
 */
import type { Connection } from './connection.ts'

/** Changes that one query returns. It bounds the memory of the reader, and the calls that it makes at once. */
const PAGE = 1_000
/** Changes that are removed every ten seconds. */
const REMOVED_MAX = 100_000
/** Changes stay for so many seconds. Several meshes may read them, and none knows of the others. */
const KEPT_S = 600

export interface Place {
  /** Seconds since 1970, by the clock of the database. */
  readonly at: number
  readonly snapshot: string
}

export interface Change {
  readonly xid: string
  readonly id: string
  readonly source: string
  /**
   * The columns of the primary key as text. A null stands for a row that does not exist, and for a column that was
   * dropped.
   */
  readonly old_key: readonly (string | null)[]
  readonly new_key: readonly (string | null)[]
  readonly old_row: Row | null
  readonly new_row: Row | null
}

/** A row with its values as in JSON: dates are strings. */
// biome-ignore lint/suspicious/noExplicitAny: only the caller knows the columns
export type Row = any

/** The changes of the transactions from `first` up to, and without, `end`. Those of `first` begin after `afterId`. */
interface Span {
  readonly first: bigint
  readonly afterId: string
  readonly end: bigint
}

// An answer is one JSON string, because the clients turn other types into different values.
const AT = `'at', extract(epoch FROM clock_timestamp())`

const NOW = `SELECT json_build_object(${AT}, 'snapshot', pg_current_snapshot()::text)::text AS answer`

const READ = `SELECT json_build_object(${AT}, 'changes', (
  SELECT coalesce(json_agg(change ORDER BY xid, id::bigint), '[]') FROM (
    SELECT xid, id::text, source, old_key, new_key, old_row, new_row
    FROM unnest($1::text::xid8[], $2::text::bigint[], $3::text::xid8[]) span (first_xid, after_id, end_xid), LATERAL (
      SELECT * FROM cachemesh.changes WHERE (xid, id) > (first_xid, after_id) AND xid < end_xid ORDER BY xid, id LIMIT ${PAGE}
    ) found
    ORDER BY found.xid, found.id LIMIT ${PAGE}
  ) change
))::text AS answer`

/** Changes from the future have come with a dump of another server. The order makes PostgreSQL use the index. */
const REMOVE = `DELETE FROM cachemesh.changes WHERE ctid = ANY (ARRAY(
  (SELECT ctid FROM cachemesh.changes WHERE xid < pg_snapshot_xmin($1::pg_snapshot) ORDER BY xid LIMIT ${REMOVED_MAX})
  UNION ALL
  (SELECT ctid FROM cachemesh.changes WHERE xid >= pg_snapshot_xmax(pg_current_snapshot()) ORDER BY xid LIMIT ${REMOVED_MAX})
))`

export async function placeNow(connection: Connection): Promise<Place> {
  return answerOf(await connection.query(NOW))
}

/**
 * Gives all changes since a place to `use`, page by page, and returns the place after them.
 *
 * Undefined: changes since that place may have been deleted. The place is too old, or the database was set back to a
 * backup.
 */
export async function readChanges(
  connection: Connection,
  since: Place,
  use: (changes: readonly Change[]) => Promise<void>
): Promise<Place | undefined> {
  const now = await placeNow(connection)
  if (isOld(since, now) || snapshotOf(now).next < snapshotOf(since).next) return undefined
  // Most of the time no transaction has completed, and no second query is needed.
  let spans = endedBetween(since, now)
  while (spans.length > 0) {
    const lists = (['first', 'afterId', 'end'] as const).map(field => `{${spans.map(span => span[field]).join()}}`)
    const page = answerOf<{ at: number; changes: Change[] }>(await connection.query(READ, ...lists))
    if (isOld(since, page)) return undefined
    if (page.changes.length > 0) await use(page.changes)
    spans = page.changes.length < PAGE ? [] : after(page.changes.at(-1) as Change, spans)
  }
  return now
}

/**
 * The transactions that have completed between two places, in their order. Open ones are left out, because they may be
 * huge.
 */
function endedBetween(since: Place, now: Place): Span[] {
  const [before, later] = [snapshotOf(since), snapshotOf(now)]
  const spans = before.open
    .filter(xid => !later.open.includes(xid))
    .map(xid => ({ first: xid, afterId: '0', end: xid + 1n }))
  let first = before.next
  for (const end of [...later.open.filter(xid => xid >= before.next), later.next]) {
    if (first < end) spans.push({ first, afterId: '0', end })
    first = end + 1n
  }
  return spans
}

/** The parts of the spans that come after a change. */
function after({ xid, id }: Change, spans: readonly Span[]): Span[] {
  const last = BigInt(xid)
  return spans
    .filter(({ end }) => end > last)
    .map(span => (span.first > last ? span : { ...span, first: last, afterId: id }))
}

/** True if the changes before a place may be removed. */
export function isOld(place: Place, now: Pick<Place, 'at'>): boolean {
  return now.at - place.at > KEPT_S
}

/** Removes the changes that were committed before a place. */
export async function removeChanges(connection: Connection, before: Place): Promise<void> {
  await connection.query(REMOVE, before.snapshot)
}

/**
 * A snapshot is written as `first open:next:all open`. All transactions before `next` have completed, except the open
 * ones.
 */
function snapshotOf({ snapshot }: Place): { readonly next: bigint; readonly open: readonly bigint[] } {
  const [, next = '', open = ''] = snapshot.split(':')
  return { next: BigInt(next), open: open === '' ? [] : open.split(',').map(BigInt) }
}

function answerOf<T>(rows: readonly object[]): T {
  return JSON.parse((rows[0] as { answer: string }).answer)
}
