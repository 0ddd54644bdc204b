/** Looks up the triggers of the followed tables, and says what to do if one is missing. */
import { MeshError } from '../../index.ts'
import type { Connection } from './connection.ts'
import { NOTE_CHANGE } from './setup-sql.ts'

/** How the trigger of a table notes changes. */
export interface Trigger {
  /** The name of the table in the notes. It stays when the table is renamed. */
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

// A trigger has its arguments as bytes, each with a zero byte at its end.
const LOOK_UP = String.raw`SELECT json_agg(json_build_object(
  'table', name, 'exists', relation IS NOT NULL, 'release', proname,
  'digest', concat_ws(' ', of_rows.oid, of_rows.xmin, of_capture.xmin, of_truncate.xmin),
  'args', ARRAY(SELECT convert_from(decode(arg, 'escape'), getdatabaseencoding())
    FROM unnest((string_to_array(encode(of_rows.tgargs, 'escape'), E'\\000'))[:of_rows.tgnargs]) arg),
  'types', (SELECT json_object_agg(attname, coalesce(nullif(typbasetype, 0), atttypid)::regtype::text)
    FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid WHERE attrelid = relation AND attnum > 0)
) ORDER BY position)::text AS answer
FROM json_array_elements_text($1::text::json) WITH ORDINALITY asked (name, position)
CROSS JOIN LATERAL (SELECT coalesce(to_regclass(quote_ident(name)), to_regclass(name)) AS relation) found
LEFT JOIN pg_trigger of_capture ON of_capture.tgrelid = relation AND of_capture.tgname = 'cachemesh_capture' AND of_capture.tgenabled IN ('A', 'O')
LEFT JOIN pg_trigger of_rows ON of_rows.tgrelid = relation AND of_rows.tgname = 'cachemesh_rows' AND of_rows.tgenabled IN ('A', 'O')
LEFT JOIN pg_trigger of_truncate ON of_truncate.tgrelid = relation AND of_truncate.tgname = 'cachemesh_truncate' AND of_truncate.tgenabled IN ('A', 'O')
LEFT JOIN pg_proc ON pg_proc.oid = of_rows.tgfoid AND of_capture.oid IS NOT NULL AND of_truncate.oid IS NOT NULL`

/**
 * The removal of nothing needs the same rights as that of old changes. Each connection begins with it, so it must not
 * wait long for a lock: PostgreSQL would go on waiting after the client has disconnected.
 */
const TRY_RIGHTS = `DO $$ BEGIN SET LOCAL lock_timeout = '2s'; DELETE FROM cachemesh.changes WHERE source = ''; END $$`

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
