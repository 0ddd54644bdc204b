/** Commands on hashes, sets, sorted sets and lists that need more than a single call of `apply`. */
import type { CommandName } from '../../index.ts'
import { chosenFrom } from '../server/turns.ts'
import { keyOf } from './keys.ts'
import { cursorOf, scanOptionsOf } from './keyspace.ts'
import { NO_LIST, plain, Refusal, type Reply } from './replies.ts'
import { countAtLeast, keysBehind, type Request, type Session, SYNTAX_ERROR, wordOf } from './session.ts'
import { change, replyFrom } from './strings.ts'

/** `LPOP` and `RPOP`. With a count, a missing key is answered with a null array, and not with a null string. */
export async function popItems(session: Session, request: Request, command: string): Promise<Reply> {
  return (await change(session, request, command)) ?? (request.length > 2 ? NO_LIST : null)
}

/**
 * `LMPOP` and `ZMPOP`: they take values from the first key that has some. `ends` names the command for each end of a list
 * or sorted set.
 */
export function popFirst(ends: Readonly<Record<string, CommandName>>) {
  return async (session: Session, [, count, ...given]: Request): Promise<Reply> => {
    const { names, options } = keysBehind(count, given, 'ERR numkeys should be greater than 0')
    const [end, word, wanted, ...more] = options
    const command = Object.hasOwn(ends, wordOf(end)) ? ends[wordOf(end)] : undefined
    const isCounted = wordOf(word) === 'COUNT' && wanted !== undefined
    if (command === undefined || (word !== undefined && !isCounted)) throw new Refusal(SYNTAX_ERROR)
    if (isCounted) countAtLeast(1, wanted, 'ERR count should be greater than 0')
    if (more.length > 0) throw new Refusal(SYNTAX_ERROR)
    for (const name of names) {
      const popped = await session.cache.apply(keyOf(name), command, wanted ?? 1)
      if (Array.isArray(popped) && popped.length > 0) return [name, popped.map(replyFrom)]
    }
    return NO_LIST
  }
}

/** `HSCAN` and its relatives return all parts at once, and the cursor 0. */
export function scanParts(command: CommandName, ...given: readonly string[]) {
  return async ({ cache }: Session, [, name, cursor, ...options]: Request): Promise<Reply> => {
    cursorOf(cursor as Buffer)
    const reply = replyFrom(await cache.apply(keyOf(name as Buffer), command, ...given))
    const parts = (plain(reply) as readonly Reply[]).map(plain)
    if (parts.length === 0) return ['0', []]
    const { isWanted } = scanOptionsOf(options)
    // A field comes before its value, and a member before its score.
    const step = command === 'SMEMBERS' ? 1 : 2
    const places = Array.from({ length: parts.length / step }, (_, i) => i * step)
    const chosen = await chosenFrom(places, place => isWanted(parts[place] as Buffer))
    return ['0', chosen.flatMap(place => parts.slice(place, place + step))]
  }
}
