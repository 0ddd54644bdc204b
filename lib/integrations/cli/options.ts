/** All options of the command line. `commands.ts` says which command takes which of them. */
import type { parseArgs } from 'node:util'

interface Option {
  readonly type: 'string' | 'boolean'
  readonly short?: string
  /** The placeholder of the value in the help. */
  readonly value?: string
  readonly help: string
}

export const OPTIONS = {
  mesh: {
    type: 'string',
    short: 'm',
    value: '<name>',
    help: 'The name of the mesh. Default: CACHEMESH_NAME. Omit both to list the local meshes.'
  },
  seeds: {
    type: 'string',
    value: '<host:port,…>',
    help: 'Where members listen; one that answers is enough. Default: look on this machine.'
  },
  witness: {
    type: 'string',
    value: '<url>',
    help: 'The PostgreSQL database of the witness. Default: CACHEMESH_WITNESS, safer for a password.'
  },
  'secret-file': {
    type: 'string',
    value: '<path>',
    help: 'A file with the secret. Default: CACHEMESH_SECRET. CACHEMESH_OLD_SECRET adds a second one.'
  },
  insecure: {
    type: 'boolean',
    help: 'Allows other machines without a secret, and their Redis clients without TLS.'
  },
  timeout: {
    type: 'string',
    value: '<time>',
    help: 'How long to look for the mesh, and then to wait for each answer. Default: 5s.'
  },
  json: { type: 'boolean', help: 'Print JSON, one value a line.' },
  ttl: {
    type: 'string',
    value: '<time>',
    help: "How long the value is fresh: 30s, 10m, 12h, 7d or 'forever'. Required."
  },
  prefix: { type: 'string', value: '<key>', help: 'Only keys that begin with this string or list. Default: all keys.' },
  tag: { type: 'string', value: '<tag>', help: 'Only values with this tag. Default: all values.' },
  once: { type: 'boolean', help: 'Measure for one second, print one table, and exit.' },
  listen: {
    type: 'string',
    value: '<host:port>',
    help: 'Where this member listens. Default: any free port, for this machine only.'
  },
  announce: {
    type: 'string',
    value: '<host>',
    help: 'Where others reach this member, if --listen does not say it. Add :port if that differs.'
  },
  memory: {
    type: 'string',
    value: '<size>',
    help: 'The most that this member stores, like 512mb. Default: up to 256mb.'
  },
  persist: {
    type: 'string',
    value: '<path>',
    help: 'A directory in which this member saves its values. Default: none.'
  },
  'min-members': {
    type: 'string',
    value: '<number>',
    help: 'Refuse clients while fewer members are here, as in a split. Default: 1.'
  },
  region: {
    type: 'string',
    value: '<name>',
    help: 'The region, if the mesh has regions. Needed to hold keys, or to read the witness.'
  },
  regions: {
    type: 'string',
    value: '<us=host:port>',
    help: 'Where a member of each other region listens, such as us=10.1.0.5:7700,ap=10.2.0.5:7700.'
  },
  bind: {
    type: 'string',
    value: '<path or host:port>',
    help: 'Where clients connect. Default: a socket file in this folder, named after the mesh.'
  },
  rows: { type: 'boolean', help: 'Keep the old and the new row of each change, for the options keys and tags.' },
  apply: { type: 'boolean', help: 'Run the SQL in the database of DATABASE_URL.' },
  members: { type: 'string', value: '<number>', help: 'The processes of the shop, from 2 to 9. Default: 5.' },
  port: { type: 'string', value: '<port>', help: 'The port of the dashboard, or the next free one. Default: 4100.' },
  seconds: { type: 'string', value: '<number>', help: 'Exit after this time. Default: at Ctrl-C.' },
  'no-load': { type: 'boolean', help: 'The shop has no visitors.' },
  'with-witness': { type: 'boolean', help: 'The shop has a witness, so only one side of a split serves.' },
  help: { type: 'boolean', short: 'h', help: 'Explain the command.' },
  version: { type: 'boolean', help: 'Print the version of cachemesh.' }
} as const satisfies Record<string, Option>

/** The options that select a mesh and give access to it. */
export const MESH = ['mesh', 'seeds', 'witness', 'secret-file', 'insecure'] as const
/** The options of a member that holds keys. `cachemesh/register` reads them from environment variables. */
export const JOINING = ['listen', 'announce', 'memory', 'persist', 'region', 'regions', ...MESH] as const

export type OptionName = keyof typeof OPTIONS
export type Options = ReturnType<typeof parseArgs<{ options: typeof OPTIONS }>>['values']
