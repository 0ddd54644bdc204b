/**
 * Reads the changes that the triggers have recorded.
 *
 * A transaction gets its id at its first write, and later transactions may commit before it. Reading "everything after
 * the last id" would therefore skip the changes of long transactions. Instead, the reader's position (a `Place`) is a
 * PostgreSQL snapshot, which lists the transactions that were open:
 *
 *   reader   snapshot A: 7 is open          snapshot B: all that B sees and A did not see
 *   7        ── writes ───────────────── commits ─┐
 *   8        ────── writes, commits ─┐            └▶ read with B
 *                                    └▶ read with A, at once
 *
 * So each change is read as soon as it is committed, also while another transaction stays open for hours.
 *
 * The changes of each table are counted first. A table with too many is not read at all: its caches are cleared, so that
 * later changes do not wait behind a bulk update. The index begins with the table, so skipping them is cheap.
 */
import { EQ, GE, GT, LT, parameter } from './catalog.ts'
import type { Connection } from './connection.ts'

/** Maximum number of changes per query. It bounds the reader's memory and its concurrent invalidations. */
const PAGE = 1_000
/**
 * The most waiting changes of one table that are invalidated one by one, which takes a few seconds. A lower limit would
 * clear the caches of a busy table whenever a new reader replays the last 10 to 20 s.
 */
export const CHANGES_MAX = 20_000
/** Maximum number of old changes that one cleanup deletes. A cleanup runs every ten seconds. */
const REMOVED_MAX = 100_000
/**
 * Retention of changes, in seconds. They are not deleted when read, because several meshes may read them independently.
 */
const KEPT_S = 600

export interface Position {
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

export interface ChangeHandler {
  /** Gets the changes page by page. */
  onChanges(changes: readonly Change[]): Promise<void>
  /** Gets a table that has more than `CHANGES_MAX` changes, instead of these changes. */
  onBulk(source: string): Promise<void>
}

/** The transactions from `first` up to, and without, `end`. */
interface Range {
  readonly first: bigint
  readonly end: bigint
}

/** The changes of one table in a range. Those of the transaction `first` begin after `afterId`. */
interface Span extends Range {
  readonly source: string
  readonly afterId: string
}

/** A change with the position of its span, counted from 1. */
type Found = Change & { readonly span: number }

// An answer is one JSON string, because the clients turn other types into different values.
const AT = `'at', extract(epoch FROM pg_catalog.clock_timestamp())`

const NOW = `SELECT pg_catalog.json_build_object(
  ${AT}, 'snapshot', pg_catalog.pg_current_snapshot()::pg_catalog.text
)::pg_catalog.text AS answer`

/** It stops counting at the limit. With ORDER BY and outdated statistics, PostgreSQL would first sort all changes. */
const COUNT = `SELECT pg_catalog.json_build_object(${AT}, 'counts', (
  SELECT pg_catalog.json_agg((SELECT pg_catalog.count(*) FROM (
    SELECT FROM ROWS FROM (
      pg_catalog.unnest(${parameter(2, 'xid8[]')}),
      pg_catalog.unnest(${parameter(3, 'xid8[]')})
    ) ranges (first_xid, end_xid), LATERAL (
      SELECT FROM cachemesh.changes WHERE source ${EQ} name AND xid ${GE} first_xid AND xid ${LT} end_xid
      LIMIT ${CHANGES_MAX + 1}
    ) found LIMIT ${CHANGES_MAX + 1}
  ) capped) ORDER BY position)
  FROM pg_catalog.unnest(${parameter(1, 'text[]')}) WITH ORDINALITY sources (name, position)
))::pg_catalog.text AS answer`

const READ = `SELECT pg_catalog.json_build_object(${AT}, 'changes', (
  SELECT coalesce(pg_catalog.json_agg(change ORDER BY span, xid, id::pg_catalog.int8), '[]') FROM (
    SELECT position AS span, xid, id::pg_catalog.text, source, old_key, new_key, old_row, new_row
    FROM ROWS FROM (
      pg_catalog.unnest(${parameter(1, 'text[]')}),
      pg_catalog.unnest(${parameter(2, 'xid8[]')}),
      pg_catalog.unnest(${parameter(3, 'int8[]')}),
      pg_catalog.unnest(${parameter(4, 'xid8[]')})
    ) WITH ORDINALITY spans (name, first_xid, after_id, end_xid, position), LATERAL (
      SELECT * FROM cachemesh.changes
      WHERE source ${EQ} name AND (xid, id) ${GT} (first_xid, after_id) AND xid ${LT} end_xid
      ORDER BY xid, id LIMIT ${PAGE}
    ) found
    ORDER BY position, found.xid, found.id LIMIT ${PAGE}
  ) change
))::pg_catalog.text AS answer`

/**
 * Deletes old changes. It walks the index from table to table, and so also finds tables that are no longer followed. It
 * also deletes changes with future transaction ids, which come from a dump of another server. `ORDER BY` makes
 * PostgreSQL use the index.
 */
const REMOVE = `WITH RECURSIVE sources (name) AS (
  SELECT pg_catalog.min(source) FROM cachemesh.changes
  UNION ALL
  SELECT (SELECT pg_catalog.min(source) FROM cachemesh.changes WHERE source ${GT} name)
  FROM sources WHERE name IS NOT NULL
)
DELETE FROM cachemesh.changes WHERE ctid ${EQ} ANY (ARRAY(SELECT found.ctid FROM sources, LATERAL (
  (SELECT ctid FROM cachemesh.changes
    WHERE source ${EQ} name AND xid ${LT} pg_catalog.pg_snapshot_xmin(${parameter(1, 'pg_snapshot')})
    ORDER BY xid LIMIT ${REMOVED_MAX})
  UNION ALL
  (SELECT ctid FROM cachemesh.changes
    WHERE source ${EQ} name AND xid ${GE} pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())
    ORDER BY xid LIMIT ${REMOVED_MAX})
) found LIMIT ${REMOVED_MAX}))`

export async function placeNow(connection: Connection): Promise<Position> {
  return answerOf(await connection.query(NOW))
}

/**
 * Gives all changes of these tables since a place to `handler`, and returns the place after them.
 *
 * Returns undefined if changes since that place may have been deleted: the place is too old, or the database was
 * restored from a backup.
 */
export async function readChanges(
  connection: Connection,
  since: Position,
  sources: readonly string[],
  handler: ChangeHandler
): Promise<Position | undefined> {
  const now = await placeNow(connection)
  if (isOld(since, now) || snapshotOf(now).next < snapshotOf(since).next) return undefined
  const ranges = endedBetween(since, now)
  // Most of the time no transaction has completed, and no second query is needed.
  if (ranges.length === 0) return now
  const counted = await countChanges(connection, sources, ranges)
  if (isOld(since, counted)) return undefined
  let spans: readonly Span[] = []
  for (const [i, source] of sources.entries()) {
    const count = counted.counts[i] as number
    if (count > CHANGES_MAX) await handler.onBulk(source)
    else if (count > 0) spans = [...spans, ...ranges.map(range => ({ ...range, source, afterId: '0' }))]
  }
  while (spans.length > 0) {
    const page = await readPage(connection, spans)
    if (isOld(since, page)) return undefined
    if (page.changes.length > 0) await handler.onChanges(page.changes)
    spans = page.changes.length < PAGE ? [] : after(page.changes.at(-1) as Found, spans)
  }
  return now
}

async function countChanges(
  connection: Connection,
  sources: readonly string[],
  ranges: readonly Range[]
): Promise<{ readonly at: number; readonly counts: readonly number[] }> {
  const bounds = (['first', 'end'] as const).map(field => arrayOf(ranges.map(range => range[field])))
  return answerOf(await connection.query(COUNT, arrayOf(sources), ...bounds))
}

async function readPage(
  connection: Connection,
  spans: readonly Span[]
): Promise<{ readonly at: number; readonly changes: readonly Found[] }> {
  const lists = (['source', 'first', 'afterId', 'end'] as const).map(field => arrayOf(spans.map(span => span[field])))
  return answerOf(await connection.query(READ, ...lists))
}

/**
 * The transactions that have completed between two places, in their order. Open ones are left out, because they may be
 * huge.
 */
function endedBetween(since: Position, now: Position): Range[] {
  const before = snapshotOf(since)
  const later = snapshotOf(now)
  const ranges = before.open.filter(xid => !later.open.includes(xid)).map(xid => ({ first: xid, end: xid + 1n }))
  let first = before.next
  for (const end of [...later.open.filter(xid => xid >= before.next), later.next]) {
    if (first < end) ranges.push({ first, end })
    first = end + 1n
  }
  return ranges
}

/** The parts of the spans that come after a change. */
function after({ span, xid, id }: Found, spans: readonly Span[]): Span[] {
  return [{ ...(spans[span - 1] as Span), first: BigInt(xid), afterId: id }, ...spans.slice(span)]
}

/** True if the changes before a place may be removed. */
export function isOld(place: Position, now: Pick<Position, 'at'>): boolean {
  return now.at - place.at > KEPT_S
}

/** Removes the changes that were committed before a place. */
export async function removeChanges(connection: Connection, before: Position): Promise<void> {
  await connection.query(REMOVE, before.snapshot)
}

/**
 * A snapshot is written as `first open:next:all open`. All transactions before `next` have completed, except the open
 * ones.
 */
function snapshotOf({ snapshot }: Position): { readonly next: bigint; readonly open: readonly bigint[] } {
  const [, next = '', open = ''] = snapshot.split(':')
  return { next: BigInt(next), open: open === '' ? [] : open.split(',').map(BigInt) }
}

/** An array literal of PostgreSQL. */
function arrayOf(values: readonly (string | bigint)[]): string {
  return `{${values.map(value => `"${String(value).replace(/["\\]/g, '\\$&')}"`).join()}}`
}

function answerOf<T>(rows: readonly object[]): T {
  return JSON.parse((rows[0] as { answer: string }).answer)
}
