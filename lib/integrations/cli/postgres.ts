/** `postgres`: prints or applies the SQL for the triggers that record changed rows for the mesh. */
import { reasonOf } from '../postgres/connection.ts'
import { setupSql } from '../postgres/setup-sql.ts'
import { type Call, Refused, textLines, WrongUsage } from './call.ts'
import { clientFactory } from './postgres-package.ts'

/**
 * Creating a trigger locks its table. While the statement waits for that lock, it blocks all later queries of the
 * table.
 */
const LOCK_TIMEOUT = "SET lock_timeout = '5s';\n"

export async function postgres({ options, env, show }: Call, ...tables: readonly string[]): Promise<void> {
  const sql = setupSql(tables, { rows: options.rows })
  if (!options.apply) return show({ json: { sql }, lines: textLines(sql.trimEnd().split('\n')) })
  // The URL comes from the environment: it often has a password, and all users of a machine can see its command lines.
  if (!env.DATABASE_URL) throw new WrongUsage('The database has no address. Set DATABASE_URL, as for your application.')
  await apply(LOCK_TIMEOUT + sql, env.DATABASE_URL)
  show({ json: { tables }, lines: textLines([`PostgreSQL notes the changes of ${tables.join(', ')} from now on.`]) })
}

/** Uses whichever of `pg` and `postgres` the application has installed. Both run all statements in one transaction. */
async function apply(sql: string, url: string): Promise<void> {
  const newClient = await clientFactory()
  if (newClient === undefined) {
    throw new WrongUsage(
      'This folder has neither the package pg nor postgres. Run the command in the folder of your application, or leave --apply out and run the SQL with psql.'
    )
  }
  let client: ReturnType<typeof newClient>
  try {
    client = newClient(url)
    await client.connect?.()
    await (client.unsafe?.(sql) ?? client.query(sql))
  } catch (error) {
    if (client === undefined) throw new WrongUsage(`DATABASE_URL cannot be used (${reasonOf(error)}). Correct it.`)
    throw new Refused(`PostgreSQL has changed nothing: ${reasonOf(error)}`)
  } finally {
    await client?.end()
  }
}
