/** Commands about the connection and the server. Libraries send most of them by themselves. */
import { type BackupsError, isMeshError } from '../../index.ts'
import { loggable, OK, type Protocol, Refusal, type Reply, Status, Unsupported } from './replies.ts'
import { type Database, hasSubscribed, integerOf, type Request, type Session, SYNTAX_ERROR, wordOf } from './session.ts'

/** The release of Redis whose replies this server emulates. Libraries choose their commands by it. */
const REDIS_VERSION = '7.0.15'
const NO_PASSWORD =
  'ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?'
const WRONG_PASSWORD = 'WRONGPASS invalid username-password pair or user is disabled.'
const HELLO_FIRST =
  'NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time'
/** Libraries try these subcommands of `CLIENT` on each connection. Redis 7.0 refuses them too. */
const IN_HANDSHAKES: ReadonlySet<string> = new Set(['SETINFO', 'MAINT_NOTIFICATIONS'])
/** The number of words in each option of `HELLO`, including its name. */
const HELLO_OPTION_WORDS: ReadonlyMap<string, number> = new Map([
  ['AUTH', 3],
  ['SETNAME', 2]
])

export function ping(session: Session, [, text, ...more]: Request): Reply {
  if (more.length > 0) throw new Refusal("ERR wrong number of arguments for 'ping' command")
  if (session.protocol === 2 && hasSubscribed(session)) return ['pong', text ?? '']
  return text ?? new Status('PONG')
}

export function echo(_: Session, [, text]: Request): Reply {
  return text as Buffer
}

export function authenticate(session: Session, [, ...given]: Request): Reply {
  if (given.length > 2) throw new Refusal(SYNTAX_ERROR)
  const [user, password] = given.length === 2 ? given : [undefined, given[0]]
  if (user === undefined && session.databases.isPassword === undefined) throw new Refusal(NO_PASSWORD)
  logIn(session, user, password as Buffer)
  return OK
}

/** There is one user, `default`. Without a password, every password is right. */
function logIn(session: Session, user: Buffer | undefined, password: Buffer): void {
  const isUser = user === undefined || user.equals(Buffer.from('default'))
  if (!isUser || session.databases.isPassword?.(password) === false) throw new Refusal(WRONG_PASSWORD)
  session.isAuthenticated = true
}

export function hello(session: Session, [, version, ...options]: Request): Reply {
  const wanted =
    version === undefined
      ? session.protocol
      : integerOf(version, 'ERR Protocol version is not an integer or out of range')
  if (wanted !== 2 && wanted !== 3) throw new Refusal('NOPROTO unsupported protocol version')
  let name: Buffer | undefined
  for (let i = 0; i < options.length;) {
    const word = wordOf(options[i])
    const size = HELLO_OPTION_WORDS.get(word) ?? Number.POSITIVE_INFINITY
    if (i + size > options.length) throw new Refusal(`ERR Syntax error in HELLO option '${options[i]}'`)
    if (word === 'AUTH') logIn(session, options[i + 1], options[i + 2] as Buffer)
    else name = checkedName(options[i + 1] as Buffer)
    i += size
  }
  if (!session.isAuthenticated) throw new Refusal(HELLO_FIRST)
  if (name !== undefined) session.name = name
  session.protocol = wanted as Protocol
  const facts = { server: 'redis', version: REDIS_VERSION, proto: wanted, id: session.id, mode: 'standalone' }
  return new Map<Reply, Reply>([...Object.entries(facts), ['role', 'master'], ['modules', []]])
}

function checkedName(name: Buffer): Buffer | undefined {
  if (name.some(byte => byte < 0x21 || byte > 0x7e)) {
    throw new Refusal('ERR Client names cannot contain spaces, newlines or special characters.')
  }
  // Copy the name. An argument is a view, and would keep the whole received chunk in memory.
  return name.length === 0 ? undefined : Buffer.from(name)
}

export function client(session: Session, [, action, ...more]: Request): Reply {
  if (wordOf(action) === 'LIST') return listClients(session, more)
  switch (`${wordOf(action)} ${more.length}`) {
    case 'ID 0':
      return session.id
    case 'INFO 0':
      return lineOf(session)
    case 'GETNAME 0':
      return session.name ?? null
    case 'SETNAME 1':
      session.name = checkedName(more[0] as Buffer)
      return OK
    default:
      throw unknownSubcommand(action)
  }
}

function unknownSubcommand(action: Buffer | undefined): Refusal {
  const word = wordOf(action)
  const message = `ERR unknown subcommand '${action}'. Try CLIENT HELP.`
  if (IN_HANDSHAKES.has(word)) return new Refusal(message)
  return new Unsupported(message, `the command CLIENT ${loggable(word)} is not supported`)
}

/** `CLIENT LIST`, perhaps with `ID` and some ids. */
function listClients({ databases }: Session, [word, ...ids]: Request): string {
  if (word !== undefined && (wordOf(word) !== 'ID' || ids.length === 0)) throw new Refusal(SYNTAX_ERROR)
  const wanted = new Set(ids.map(id => integerOf(id, 'ERR Invalid client ID')))
  return [...databases.clients]
    .filter(({ id }) => word === undefined || wanted.has(id))
    .map(lineOf)
    .join('')
}

function lineOf({ id, address, name, channels, patterns, batch, protocol }: Session): string {
  const queued = batch?.length ?? -1
  return `id=${id} addr=${address} name=${name ?? ''} sub=${channels.size} psub=${patterns.size} multi=${queued} resp=${protocol}\n`
}

export function select(session: Session, [, number]: Request): Reply {
  session.cache = databaseOf(session, number)
  return OK
}

export function databaseOf({ databases }: Session, number: Buffer | undefined): Database {
  const wanted = integerOf(number)
  if (wanted >= 0 && wanted < databases.count) return databases.at(wanted)
  throw new Refusal('ERR DB index is out of range')
}

/** Seconds since 1970, and microseconds. */
export function time(): Reply {
  const ms = Date.now()
  return [String(Math.floor(ms / 1_000)), String((ms % 1_000) * 1_000)]
}

export function quit(session: Session): Reply {
  session.isLeaving = true
  return OK
}

/** Waits until backups have the writes of this process. Returns how many backups have all of them. */
export async function wait({ cache, databases, unconfirmed }: Session, [, count, timeoutMs]: Request): Promise<Reply> {
  const wanted = integerOf(count)
  const ms = integerOf(timeoutMs, 'ERR timeout is not an integer or out of range')
  if (ms < 0) throw new Refusal('ERR timeout is negative')
  if (wanted <= 0) return 0
  const { acked } = await cache.waitForBackups(ms > 0 ? { timeout: ms } : {}).catch((error: unknown) => {
    if (!isMeshError(error, 'ERR_MESH_BACKUPS')) throw error
    // `waitForBackups` reports a crashed primary only once, but any client may have written to it, so all are marked.
    if (error.outcome === 'unknown') for (const client of databases.clients) client.unconfirmed.add(cache)
    return error as BackupsError
  })
  return unconfirmed.delete(cache) ? 0 : acked
}

/** Some libraries wait with their first command until `loading` is 0. */
export function info({ databases }: Session): Reply {
  const { user, system } = process.cpuUsage()
  const parts = {
    Server: { redis_version: REDIS_VERSION, redis_mode: 'standalone', arch_bits: 64, process_id: process.pid },
    Clients: { connected_clients: databases.clients.size },
    Persistence: { loading: 0 },
    CPU: { used_cpu_sys: system / 1e6, used_cpu_user: user / 1e6 },
    Replication: { role: 'master', connected_slaves: 0 },
    Cluster: { cluster_enabled: 0 }
  }
  const linesOf = (facts: object): string[] => Object.entries(facts).map(([name, value]) => `${name}:${value}`)
  return Object.entries(parts)
    .map(([title, facts]) => [`# ${title}`, ...linesOf(facts), ''].join('\r\n'))
    .join('\r\n')
}
