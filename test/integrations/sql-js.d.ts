/** The functions of `sql.js` that the tests call. The package has no types. */
declare module 'sql.js' {
  interface Database {
    run(sql: string): void
    exec(sql: string, parameters: readonly unknown[]): { readonly values: unknown[][] }[]
  }

  export default function initSqlJs(): Promise<{ Database: new () => Database }>
}
