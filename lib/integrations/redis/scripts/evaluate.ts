/** `EVAL` and its relatives. A script has one key, and its commands take effect together. One without keys may publish. */
import type { CommandName, RunCommand, Version } from '../../../index.ts'
import { filledKeyOf } from '../blocking/hints.ts'
import { keysOfBlocking, tryInTransaction } from '../blocking/reads-and-pops.ts'
import { databaseOf, time } from '../clients.ts'
import { keyOf } from '../keys.ts'
import { loggable, OK, type Protocol, Refusal, type Reply, refusalOf, severalKeys, Unsupported } from '../replies.ts'
import { type Answer, integerOf, type Request, type Session, wordOf } from '../session.ts'
import { replyFrom } from '../strings.ts'
import type { CallCommand } from './script-thread.ts'

const NO_QUEUES = 'Job queues such as BullMQ need Redis or a database. Other scripts must use one key at a time.'

export async function evaluate(session: Session, [command, source, count, ...rest]: Request): Promise<Reply> {
  const keyCount = integerOf(count)
  if (keyCount < 0) throw new Refusal("ERR Number of keys can't be negative")
  if (keyCount > rest.length) throw new Refusal("ERR Number of keys can't be greater than number of args")
  if (keyCount > 1) throw severalKeys('scripts', NO_QUEUES)
  const { scripts } = session.databases
  const script = wordOf(command) === 'EVAL' ? await scripts.add(source as Buffer) : scripts.find(`${source}`)
  if (script === undefined) throw new Refusal('NOSCRIPT No matching script. Please use EVAL.')
  const keys = rest.slice(0, keyCount)
  const given = rest.slice(keyCount)
  const [key] = keys
  // A script receives an error as a Lua value and may ignore it, so unsupported commands are logged here.
  const reported = (reply: Reply) => session.reported(reply)
  const interpret = (call: CallCommand) =>
    scripts.run(script, keys, given, words => {
      const answer = wordOf(words[0]) === 'SELECT' ? select(session, words) : call(words)
      return answer instanceof Promise ? answer.catch(refusalOf).then(reported) : reported(answer)
    })
  if (key === undefined) return interpret(words => callWithoutKeys(session, words))
  // Scripts get replies in the types of RESP 2.
  return transactOn(session, key, 2, (call, run) =>
    script.known === undefined ? interpret(call) : script.known(run, given)
  )
}

/**
 * A script without keys may publish, as ShareDB's do. One with a key must not, because it is rerun after a conflict.
 */
function callWithoutKeys(session: Session, request: Request): Answer {
  const word = wordOf(request[0])
  if (word === 'PUBLISH' || word === 'SPUBLISH') return session.execute(request)
  return new Unsupported('ERR a script without keys can only publish. Pass the key that it uses in KEYS.')
}

/** `@sesamecare-oss/redlock`, which Hocuspocus uses, begins each script with `SELECT`. */
function select(session: Session, [, number]: Request): Reply {
  try {
    if (databaseOf(session, number) === session.cache) return OK
    return new Unsupported('ERR a script can select only the database of its connection')
  } catch (error) {
    return refusalOf(error)
  }
}

/** Runs `work` in a transaction on this key. `call` takes the commands of a client, and `run` those of `apply`. */
export async function transactOn(
  { cache, databases }: Session,
  key: Buffer,
  protocol: Protocol,
  work: (call: CallCommand, run: RunCommand, version: Version | undefined) => Answer
): Promise<Reply> {
  let mayBeFilled = false
  const reply = await cache.transaction(keyOf(key), (run, version) => {
    const call: CallCommand = request => {
      mayBeFilled ||= filledKeyOf(wordOf(request[0]), request) !== undefined
      return callOn(key, run, request, protocol)
    }
    return work(call, run, version)
  })
  if (mayBeFilled) databases.waiters.hint(key)
  return reply
}

function callOn(key: Buffer, run: RunCommand, request: Request, protocol: Protocol): Reply {
  const [name, , ...words] = request
  const word = wordOf(name)
  if (word === 'TIME') return time()
  try {
    if (!usesOnly(key, request)) return new Unsupported('ERR a script runs commands on its key alone')
    if (keysOfBlocking(request) !== undefined) return tryInTransaction(run, key, request, protocol)
    return replyFrom(run(word === 'UNLINK' ? 'DEL' : (word as CommandName), ...words))
  } catch (error) {
    const refusal = refusalOf(error)
    if (!refusal.message.startsWith('ERR unknown command')) return refusal
    return new Unsupported(refusal.message, `the command ${loggable(word)} is not supported in a script or after WATCH`)
  }
}

export function usesOnly(key: Buffer, request: Request): boolean {
  return (keysOfBlocking(request) ?? [request[1]]).every(name => name?.equals(key))
}

export async function manageScripts({ databases }: Session, [, action, ...given]: Request): Promise<Reply> {
  const { scripts } = databases
  const word = wordOf(action)
  if (word === 'LOAD' && given.length === 1) return (await scripts.add(given[0] as Buffer)).hash
  if (word === 'EXISTS' && given.length > 0) return given.map(hash => Number(scripts.find(`${hash}`) !== undefined))
  if (word !== 'FLUSH') throw new Refusal(`ERR unknown subcommand '${action}'. Try SCRIPT HELP.`)
  scripts.clear()
  return OK
}
