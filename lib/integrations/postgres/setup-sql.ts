/**
 * The SQL that makes PostgreSQL note changes for the mesh. `npx cachemesh postgres` prints it.
 *
 * Triggers write each change into a small table, in the transaction that makes the change. They do not use NOTIFY,
 * because it makes transactions commit one after the other: eight writers then got a fifth of their throughput. The
 * mesh asks for new changes instead.
 *
 * A trigger must never make a write fail. So it finds the columns of the primary key by name at run time. If a column
 * was dropped, or the row cannot become JSON, the key is null, and the reader clears the whole cache.
 */

/**
 * The release of the trigger function. Raise it when the function or the table changes. The older function stays, so
 * that writes go on until the new SQL has run for each table.
 */
export const NOTE_CHANGE = 'note_change_1'

const SETUP = `-- Tells cachemesh which rows have changed. It may run again at any time. DROP SCHEMA cachemesh CASCADE removes it.
CREATE SCHEMA IF NOT EXISTS cachemesh;

CREATE TABLE IF NOT EXISTS cachemesh.changes (
  xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
  id bigint NOT NULL GENERATED ALWAYS AS IDENTITY,
  source text NOT NULL,
  old_key text[],
  new_key text[],
  old_row jsonb,
  new_row jsonb,
  PRIMARY KEY (xid, id)
);

-- Long strings would fill the table, and no key or tag comes from them. JavaScript would round numbers from 2^53 on.
CREATE OR REPLACE FUNCTION cachemesh.kept_of(whole jsonb) RETURNS jsonb LANGUAGE plpgsql STRICT AS $$
BEGIN
  RETURN jsonb_object_agg(key, CASE
    WHEN jsonb_typeof(value) <> 'number' THEN value
    WHEN abs(value::numeric) < 9007199254740992 THEN value
    ELSE to_jsonb(value::text)
  END) FROM jsonb_each(whole) WHERE pg_column_size(value) <= 1000;
END $$;

-- The arguments are the name of the table, whether to keep whole rows, and the columns of the primary key.
CREATE OR REPLACE FUNCTION cachemesh.${NOTE_CHANGE}() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  old_row jsonb;
  new_row jsonb;
  old_key text[];
  new_key text[];
BEGIN
  BEGIN
    old_row := to_jsonb(OLD);
    new_row := to_jsonb(NEW);
  EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    -- The write must succeed. A change without keys clears the whole cache.
    old_row := NULL;
  END;
  FOR i IN 2 .. TG_NARGS - 1 LOOP
    old_key := old_key || (old_row ->> TG_ARGV[i]);
    new_key := new_key || (new_row ->> TG_ARGV[i]);
  END LOOP;
  IF TG_ARGV[1] = 'rows' THEN
    INSERT INTO cachemesh.changes (source, old_key, new_key, old_row, new_row)
    VALUES (TG_ARGV[0], old_key, new_key, cachemesh.kept_of(old_row), cachemesh.kept_of(new_row));
  ELSE
    INSERT INTO cachemesh.changes (source, old_key, new_key) VALUES (TG_ARGV[0], old_key, new_key);
  END IF;
  RETURN NULL;
END $$;
-- It runs with the rights of its owner, so no other user may put it on a table.
REVOKE ALL ON FUNCTION cachemesh.${NOTE_CHANGE}() FROM PUBLIC;

CREATE OR REPLACE FUNCTION cachemesh.follow(name text, kept text DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET client_min_messages = warning AS $$
DECLARE
  -- The name may be written as in SQL, or exactly as the table is called.
  followed regclass := coalesce(to_regclass(quote_ident(name)), to_regclass(name));
  source text := (SELECT format('%I.%I', nspname, relname) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE pg_class.oid = followed);
  key_columns text;
  note text;
BEGIN
  IF followed IS NULL THEN
    RAISE EXCEPTION 'There is no table %. Check its name, and add the schema if it has one: shop.products.', name;
  END IF;
  SELECT string_agg(quote_literal(attname), ', ' ORDER BY array_position(conkey, attnum)) INTO key_columns
  FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
  WHERE conrelid = followed AND contype = 'p';
  IF key_columns IS NULL THEN
    RAISE EXCEPTION 'The table % has no primary key, so cachemesh cannot tell which row has changed. Add one: ALTER TABLE % ADD PRIMARY KEY (id).', followed, followed;
  END IF;
  -- An earlier migration may have asked for whole rows, and a follower may need them.
  kept := coalesce(kept, (SELECT split_part(encode(tgargs, 'escape'), chr(92) || '000', 2) FROM pg_trigger
    WHERE tgrelid = followed AND tgname = 'cachemesh_rows'), 'keys');
  note := format('${NOTE_CHANGE}(%L, %L, %s)', source, kept, key_columns);
  -- New triggers lock the table, and the mesh clears its caches for them.
  IF (SELECT count(*) FROM pg_trigger WHERE tgrelid = followed AND tgenabled = 'A'
    AND right(pg_get_triggerdef(oid), length(note)) = note) = 2 THEN
    RETURN;
  END IF;
  EXECUTE format('DROP TRIGGER IF EXISTS cachemesh_rows ON %s', followed);
  EXECUTE format('DROP TRIGGER IF EXISTS cachemesh_truncate ON %s', followed);
  EXECUTE format('CREATE TRIGGER cachemesh_rows AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION cachemesh.%s', followed, note);
  EXECUTE format('CREATE TRIGGER cachemesh_truncate AFTER TRUNCATE ON %s FOR EACH STATEMENT EXECUTE FUNCTION cachemesh.%s', followed, note);
  -- Logical replication and many imports switch the usual triggers off.
  EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER cachemesh_rows, ENABLE ALWAYS TRIGGER cachemesh_truncate', followed);
END $$;
`

export interface SetupOptions {
  /**
   * True keeps the old and the new row of each change, without values over 1,000 bytes. The options `keys` and `tags` need
   * them. By default, a table that is followed already stays as it is, and a new one keeps only keys.
   */
  readonly rows?: boolean | undefined
}

/** The SQL that follows these tables. Run it in a migration, as the owner of the tables. */
export function setupSql(tables: readonly string[], { rows = false }: SetupOptions = {}): string {
  const calls = tables.map(table => `SELECT cachemesh.follow(${literal(table)}${rows ? ", 'rows'" : ''});\n`)
  return `${SETUP}\n${calls.join('')}`
}

function literal(text: string): string {
  return `'${text.replaceAll("'", "''")}'`
}
