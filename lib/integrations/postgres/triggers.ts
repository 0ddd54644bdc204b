/** Looks up the triggers of the followed tables, and says what to do if one is missing. */
import { MeshError } from '../../index.ts'
import { EQ, GT, NE, parameter } from './catalog.ts'
import type { Connection } from './connection.ts'
import { NOTE_CHANGE } from './setup-sql.ts'

/** The configuration of a table's trigger. */
export interface Trigger {
  /** The name of the table in `cachemesh.changes`. It stays the same when the table is renamed. */
  readonly source: string
  readonly hasRows: boolean
  /** The types of the columns of the primary key. A domain counts as its base type, as it does for clients. */
  readonly keyTypes: readonly string[]
  /** It changes when the triggers are made anew, disabled or enabled. Changes may be missing then. */
  readonly digest: string
}

interface Found {
  readonly table: string
  readonly exists: boolean
  readonly release: string | null
  readonly digest: string
  readonly args: readonly string[]
  readonly types: Readonly<Record<string, string>> | null
}

/** Joins the table's trigger `cachemesh_<kind>` as `of_<kind>`, if it is enabled. */
function joinTrigger(kind: string): string {
  return `LEFT JOIN pg_catalog.pg_trigger of_${kind} ON of_${kind}.tgrelid ${EQ} relation
    AND of_${kind}.tgname ${EQ} 'cachemesh_${kind}' AND of_${kind}.tgenabled ${EQ} ANY ('{A,O}')`
}

// A trigger has its arguments as bytes, each with a zero byte at its end.
const LOOK_UP = String.raw`SELECT pg_catalog.json_agg(pg_catalog.json_build_object(
  'table', name, 'exists', relation IS NOT NULL, 'release', proname,
  'digest', pg_catalog.concat_ws(' ', of_rows.oid, of_rows.xmin, of_capture.xmin, of_truncate.xmin),
  'args', ARRAY(
    SELECT pg_catalog.convert_from(pg_catalog.decode(arg, 'escape'), pg_catalog.getdatabaseencoding())
    FROM pg_catalog.unnest(
      (pg_catalog.string_to_array(pg_catalog.encode(of_rows.tgargs, 'escape'), E'\\000'))[:of_rows.tgnargs]
    ) arg
  ),
  'types', (
    SELECT pg_catalog.json_object_agg(
      attname, (CASE WHEN typbasetype ${NE} 0 THEN typbasetype ELSE atttypid END)::pg_catalog.regtype::pg_catalog.text
    )
    FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type ON pg_type.oid ${EQ} atttypid
    WHERE attrelid ${EQ} relation AND attnum ${GT} 0
  )
) ORDER BY position)::pg_catalog.text AS answer
FROM pg_catalog.json_array_elements_text(${parameter(1, 'json')}) WITH ORDINALITY asked (name, position)
CROSS JOIN LATERAL (
  SELECT coalesce(pg_catalog.to_regclass(pg_catalog.quote_ident(name)), pg_catalog.to_regclass(name)) AS relation
) found
${joinTrigger('capture')}
${joinTrigger('rows')}
${joinTrigger('truncate')}
LEFT JOIN pg_catalog.pg_proc ON pg_proc.oid ${EQ} of_rows.tgfoid
  AND of_capture.oid IS NOT NULL AND of_truncate.oid IS NOT NULL`

/**
 * Checks the privileges with a DELETE that matches no row. Each connection begins with it, so it must not wait long for
 * a lock: PostgreSQL would keep waiting after the client has disconnected.
 */
const TRY_RIGHTS = `DO $$ BEGIN SET LOCAL lock_timeout = '2s'; DELETE FROM cachemesh.changes WHERE source ${EQ} ''; END $$`

const DENIED = '42501'
const READ_ONLY = '25006'

/** The triggers of these tables, in their order. */
export async function triggersOf(connection: Connection, tables: readonly string[]): Promise<Trigger[]> {
  const [row] = await connection.query<{ answer: string }>(LOOK_UP, JSON.stringify(tables))
  const triggers = (JSON.parse((row as { answer: string }).answer) as Found[]).map(triggerOf)
  await connection.query(TRY_RIGHTS).catch(explainDenial)
  return triggers
}

function triggerOf({ table, exists, release, digest, args, types }: Found): Trigger {
  if (!exists)
    throw wrong(
      `There is no table '${table}' in this database. Check its name, and add its schema if it has one: 'shop.products'.`
    )
  const setup = `Run npx cachemesh postgres ${table} --apply, or add the SQL that it prints without --apply to your migrations.`
  if (release === null)
    throw wrong(
      `The table '${table}' has no trigger that tells cachemesh of changes, or the trigger is disabled. ${setup}`
    )
  if (release !== NOTE_CHANGE)
    throw wrong(
      `The trigger of the table '${table}' comes from another release of cachemesh: expected ${NOTE_CHANGE}, got ${release}. ${setup}`
    )
  const [source = '', kept, ...columns] = args
  return { source, hasRows: kept === 'rows', keyTypes: columns.map(column => types?.[column] ?? 'text'), digest }
}

function explainDenial(error: { readonly code?: unknown }): never {
  if (error.code === DENIED) {
    throw wrong(
      'The user of this connection may not read the changes. Run this as the owner of the schema cachemesh, with the name of that user: GRANT USAGE ON SCHEMA cachemesh TO app; GRANT SELECT, DELETE ON cachemesh.changes TO app.',
      error
    )
  }
  if (error.code === READ_ONLY) {
    throw wrong(
      'This is a read-only copy of the database. Let connect of followPostgres return a client of the primary server.',
      error
    )
  }
  throw error
}

function wrong(message: string, cause?: unknown): MeshError {
  return new MeshError('ERR_MESH_OPTION', message, { cause })
}
