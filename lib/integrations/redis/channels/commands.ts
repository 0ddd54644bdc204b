/** The commands about channels: they check their arguments and shape the replies. `channels.ts` carries the messages. */
import { checkName, matcherOf } from '../glob.ts'
import { Push, Refusal, type Reply, Unsupported } from '../replies.ts'
import { type Answer, type Request, type Session, type SubscriptionKind, wordOf } from '../session.ts'

/**
 * Maximum number of subscriptions per client. Patterns get fewer, because each message is matched against all of them.
 */
const NAMES_MAX = { channels: 2 ** 16, shardChannels: 2 ** 16, patterns: 1_024 } as const
/** Maximum total size of one client's patterns. Each byte takes some microseconds to compile. */
const PATTERNS_BYTES_MAX = 16 * 1024

/** `PUBLISH` and `SPUBLISH`. */
export function publish({ databases }: Session, [, channel, text]: Request, command: string): Answer {
  const message = [channel as Buffer, text as Buffer] as const
  return databases.channels.publish(command === 'SPUBLISH' ? [...message, 'shard'] : message)
}

/** `PUBSUB`. It counts the clients of all servers of the cache. */
export async function describeChannels({ databases }: Session, [, action, ...given]: Request): Promise<Reply> {
  const { channels } = databases
  const word = wordOf(action)
  const kind = word.startsWith('SHARD') ? 'shardChannels' : 'channels'
  if (word === 'NUMPAT' && given.length === 0) return (await channels.count({ kind: 'patterns' })).size
  if (word === 'NUMSUB' || word === 'SHARDNUMSUB') {
    const counts = await channels.count({ kind, names: given.map(textOf) })
    return given.flatMap(name => [name, counts.get(textOf(name)) ?? 0])
  }
  if ((word !== 'CHANNELS' && word !== 'SHARDCHANNELS') || given.length > 1)
    throw new Refusal(`ERR unknown subcommand '${action}'. Try PUBSUB HELP.`)
  const [pattern] = given
  return [...(await channels.count(pattern === undefined ? { kind } : { kind, pattern })).keys()].map(bytesOf)
}

/** `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE` confirm each name with a message of its own. */
export function subscribe(session: Session, [, ...names]: Request, command: string): Answer {
  const kind = kindOf(command)
  checkLimits(session, kind, names)
  const confirmed = names.map(name => {
    const text = textOf(name)
    if (!session[kind].has(text)) session.subscribedBytes += memoryOfName(kind, name)
    if (kind === 'patterns') session.patterns.set(text, matcherOf(name))
    else session[kind].add(text)
    return [command.toLowerCase(), name, countOf(session, kind)]
  })
  const { channels } = session.databases
  channels.update(session, names.map(textOf))
  const reply = new Push(confirmed)
  return channels.announcing?.then(() => reply) ?? reply
}

/** Without names, it ends all subscriptions of its kind. */
export function unsubscribe(session: Session, [, ...names]: Request, command: string): Reply {
  const kind = kindOf(command)
  const ended = names.length > 0 ? names : [...session[kind].keys()].map(bytesOf)
  const confirmed = (ended.length > 0 ? ended : [null]).map(name => {
    if (name !== null && session[kind].delete(textOf(name))) session.subscribedBytes -= memoryOfName(kind, name)
    return [command.toLowerCase(), name, countOf(session, kind)]
  })
  session.databases.channels.update(session, ended.map(textOf))
  return new Push(confirmed)
}

function kindOf(command: string): SubscriptionKind {
  if (command === 'SUBSCRIBE' || command === 'UNSUBSCRIBE') return 'channels'
  return command.startsWith('P') ? 'patterns' : 'shardChannels'
}

function checkLimits(session: Session, kind: SubscriptionKind, names: Request): void {
  if (session[kind].size + names.length > NAMES_MAX[kind]) {
    const what = kind === 'patterns' ? kind : 'channels'
    throw new Unsupported(`ERR a client may have ${NAMES_MAX[kind]} ${what}. Use another connection for more.`)
  }
  names.forEach(checkName)
  const patterns = kind === 'patterns' ? [...session.patterns.keys(), ...names] : []
  if (patterns.reduce((sum, { length }) => sum + length, 0) > PATTERNS_BYTES_MAX)
    throw new Unsupported(
      `ERR the patterns of a client may have ${PATTERNS_BYTES_MAX} bytes. Use another connection for more.`
    )
}

/** The number in a confirmation. Redis counts shard channels apart from the rest. */
function countOf({ channels, patterns, shardChannels }: Session, kind: SubscriptionKind): number {
  return kind === 'shardChannels' ? shardChannels.size : channels.size + patterns.size
}

/** Each name has a set of clients, and a pattern also has a table of bits (`glob.ts`). */
function memoryOfName(kind: SubscriptionKind, { length }: Buffer): number {
  return kind === 'patterns' ? 2_048 + 32 * length : 256 + 2 * length
}

function textOf(name: Buffer): string {
  return name.toString('latin1')
}

function bytesOf(text: string): Buffer {
  return Buffer.from(text, 'latin1')
}
