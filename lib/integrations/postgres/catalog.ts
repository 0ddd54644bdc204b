/**
 * Built-in names for the follower's queries, which write every function, operator, type and table with its schema.
 *
 * PostgreSQL resolves a bare name through `search_path`. A role that may create objects in a schema on that path can
 * overload the name, and its code then runs with the privileges of the follower (CVE-2018-1058). `IN` and `NULLIF` look
 * up `=` in the same way, so the queries do not use them.
 *
 * Setting `search_path` instead would affect the application, which may share the session through PGlite or a
 * connection pooler. The names of the followed tables also need the original path.
 */

export const EQ = 'OPERATOR(pg_catalog.=)'
export const NE = 'OPERATOR(pg_catalog.<>)'
export const LT = 'OPERATOR(pg_catalog.<)'
export const GT = 'OPERATOR(pg_catalog.>)'
export const GE = 'OPERATOR(pg_catalog.>=)'

/** A query parameter of a built-in type. It is sent as text, because each client serializes other types differently. */
export function parameter(position: number, type: string): string {
  return `$${position}::pg_catalog.text::pg_catalog.${type}`
}
