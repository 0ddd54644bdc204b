/**
 * The SQL for the triggers that record changes for the mesh. `npx cachemesh postgres` prints it.
 *
 * Triggers write each change into a small table, in the transaction that makes the change. They do not use NOTIFY,
 * because it serializes commits: with it, eight writers got a fifth of their throughput. The mesh polls instead.
 *
 * A trigger must never make a write fail. So it finds the columns of the primary key by name at run time. If a column
 * was dropped, or the row cannot become JSON, the key is null, and the reader clears the whole cache.
 *
 * Converting a row to JSON can run user code: `to_jsonb` calls the casts of the column types, and their owner may add one
 * at any time. So a changed row fires two triggers, in the order of their names:
 *
 *   cachemesh_capture   as the role that writes          converts the row, and puts it into a transaction-local setting
 *   cachemesh_rows      as the role that ran the setup   copies the setting into the table, and never touches the row
 *
 * A single unprivileged trigger would need a grant that lets every role insert changes. Any role could then forge them,
 * and a restore without grants would make writes fail.
 */

/**
 * The release of the trigger functions. Raise it when a function or the table changes. The older functions stay, so
 * that writes go on until the new SQL has run for each table.
 */
const RELEASE = 1
const CAPTURE_CHANGE = `capture_change_${RELEASE}`
export const NOTE_CHANGE = `note_change_${RELEASE}`

const SETUP = `-- Tells cachemesh which rows have changed. It may run again at any time. DROP SCHEMA cachemesh CASCADE removes it.
CREATE SCHEMA IF NOT EXISTS cachemesh;

-- The owner of the schema can replace anything in it, so no role with other privileges may run what follows.
DO $$
DECLARE
  schema_owner name := (SELECT pg_catalog.pg_get_userbyid(nspowner) FROM pg_catalog.pg_namespace WHERE nspname = 'cachemesh');
BEGIN
  IF NOT pg_catalog.pg_has_role(schema_owner, current_user, 'MEMBER') THEN
    RAISE EXCEPTION 'The schema cachemesh belongs to the role %, which could then run code as %. Run this SQL as %, or first run DROP SCHEMA cachemesh CASCADE.', schema_owner, current_user, schema_owner;
  END IF;
END $$;

CREATE TABLE IF NOT EXISTS cachemesh.changes (
  xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
  id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
  source text COLLATE "C" NOT NULL,
  old_key text[],
  new_key text[],
  old_row jsonb,
  new_row jsonb,
  PRIMARY KEY (source, xid, id)
);

-- The arguments of all triggers are the name of the table, whether to keep whole rows, and the columns of the primary key.
-- This function runs as the role that writes, which may have no access to the schema cachemesh.
CREATE OR REPLACE FUNCTION cachemesh.${CAPTURE_CHANGE}() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  old_row jsonb;
  new_row jsonb;
  old_key text[];
  new_key text[];
  change jsonb;
  setting text;
BEGIN
  BEGIN
    old_row := to_jsonb(OLD);
    new_row := to_jsonb(NEW);
  EXCEPTION WHEN OTHERS THEN
    -- The write must succeed. A change without keys clears the whole cache.
    old_row := NULL;
  END;
  FOR i IN 2 .. TG_NARGS - 1 LOOP
    old_key := old_key || (old_row ->> TG_ARGV[i]);
    new_key := new_key || (new_row ->> TG_ARGV[i]);
  END LOOP;
  change := jsonb_build_object('old_key', old_key, 'new_key', new_key);
  IF TG_ARGV[1] = 'rows' THEN
    -- Long strings would fill the table, and no key or tag comes from them. JavaScript would round numbers from 2^53 on.
    SELECT change || jsonb_object_agg(side, (
      SELECT jsonb_object_agg(key, CASE
        WHEN jsonb_typeof(value) <> 'number' THEN value
        WHEN abs(value::numeric) < 9007199254740992 THEN value
        ELSE to_jsonb(value::text)
      END) FROM jsonb_each(whole) WHERE pg_column_size(value) <= 1000
    )) INTO change FROM (VALUES ('old_row', old_row), ('new_row', new_row)) sides (side, whole);
  END IF;
  -- An assignment is faster than PERFORM.
  setting := set_config('cachemesh.change', change::text, true);
  RETURN NULL;
END $$;

-- This function runs as its owner, so it must never use OLD or NEW. TRUNCATE captures nothing, and so has no keys.
CREATE OR REPLACE FUNCTION cachemesh.${NOTE_CHANGE}() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  setting text := CASE TG_LEVEL WHEN 'ROW' THEN nullif(current_setting('cachemesh.change', true), '') END;
  change cachemesh.changes := jsonb_populate_record(NULL::cachemesh.changes, setting::jsonb);
BEGIN
  INSERT INTO cachemesh.changes (source, old_key, new_key, old_row, new_row)
  VALUES (TG_ARGV[0], coalesce(change.old_key, '{NULL}'), coalesce(change.new_key, '{NULL}'), change.old_row, change.new_row);
  -- The role that writes may not be allowed to read the row.
  setting := set_config('cachemesh.change', '', true);
  RETURN NULL;
END $$;
-- No other role may put it on a table, and forge changes that way.
REVOKE ALL ON FUNCTION cachemesh.${NOTE_CHANGE}() FROM PUBLIC;

-- With the search path of the caller, another role could overload a function such as format, and have it run here.
CREATE OR REPLACE FUNCTION cachemesh.add_triggers(followed regclass, kept text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
  source text := (SELECT format('%I.%I', nspname, relname) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE pg_class.oid = followed);
  key_columns text;
  args text;
BEGIN
  SELECT string_agg(quote_literal(attname), ', ' ORDER BY array_position(conkey, attnum)) INTO key_columns
  FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
  WHERE conrelid = followed AND contype = 'p';
  IF key_columns IS NULL THEN
    RAISE EXCEPTION 'The table % has no primary key, so cachemesh cannot tell which row has changed. Add one: ALTER TABLE % ADD PRIMARY KEY (id).', followed, followed;
  END IF;
  -- An earlier migration may have asked for whole rows, and a follower may need them.
  kept := coalesce(kept, (SELECT split_part(encode(tgargs, 'escape'), chr(92) || '000', 2) FROM pg_trigger
    WHERE tgrelid = followed AND tgname = 'cachemesh_rows'), 'keys');
  args := format('(%L, %L, %s)', source, kept, key_columns);
  -- New triggers lock the table, and the mesh clears its caches for them.
  IF (SELECT count(*) FROM pg_trigger WHERE tgrelid = followed AND tgenabled = 'A'
    AND tgfoid IN ('cachemesh.${CAPTURE_CHANGE}'::regproc, 'cachemesh.${NOTE_CHANGE}'::regproc)
    AND right(pg_get_triggerdef(oid), length(args)) = args) = 3 THEN
    RETURN;
  END IF;
  EXECUTE format('DROP TRIGGER IF EXISTS cachemesh_capture ON %s', followed);
  EXECUTE format('DROP TRIGGER IF EXISTS cachemesh_rows ON %s', followed);
  EXECUTE format('DROP TRIGGER IF EXISTS cachemesh_truncate ON %s', followed);
  EXECUTE format('CREATE TRIGGER cachemesh_capture AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION cachemesh.${CAPTURE_CHANGE}%s', followed, args);
  EXECUTE format('CREATE TRIGGER cachemesh_rows AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION cachemesh.${NOTE_CHANGE}%s', followed, args);
  EXECUTE format('CREATE TRIGGER cachemesh_truncate AFTER TRUNCATE ON %s FOR EACH STATEMENT EXECUTE FUNCTION cachemesh.${NOTE_CHANGE}%s', followed, args);
  -- Logical replication and many imports switch the usual triggers off.
  EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER cachemesh_capture, ENABLE ALWAYS TRIGGER cachemesh_rows, ENABLE ALWAYS TRIGGER cachemesh_truncate', followed);
END $$;

-- It finds the table by the search path of the caller. The name may be written as in SQL, or exactly as the table is called.
CREATE OR REPLACE FUNCTION cachemesh.follow(name text, kept text DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  followed regclass := coalesce(pg_catalog.to_regclass(pg_catalog.quote_ident(name)), pg_catalog.to_regclass(name));
BEGIN
  IF followed IS NULL THEN
    RAISE EXCEPTION 'There is no table %. Check its name, and add the schema if it has one: shop.products.', name;
  END IF;
  PERFORM cachemesh.add_triggers(followed, kept);
END $$;
`

export interface SetupOptions {
  /**
   * True keeps the old and the new row of each change, without values over 1,000 bytes. The options `keys` and `tags` need
   * them. By default, a table that is followed already stays as it is, and a new one keeps only keys.
   */
  readonly rows?: boolean | undefined
}

/**
 * Returns the SQL that installs the triggers for these tables. Run it in a migration, as the owner of the tables.
 *
 * @example
 * import { setupSql } from 'cachemesh/postgres'
 *
 * await db.query(setupSql(['products', 'prices']))
 */
export function setupSql(tables: readonly string[], { rows = false }: SetupOptions = {}): string {
  const calls = tables.map(table => `SELECT cachemesh.follow(${literal(table)}${rows ? ", 'rows'" : ''});\n`)
  return `${SETUP}\n${calls.join('')}`
}

function literal(text: string): string {
  return `'${text.replaceAll("'", "''")}'`
}
