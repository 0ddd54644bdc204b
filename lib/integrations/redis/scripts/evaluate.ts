/** `EVAL` and its relatives. A script has one key, and its commands take effect together. */
import type { CommandName, RunCommand } from '../../../index.ts'
import { time } from '../clients.ts'
import { keyOf } from '../keys.ts'
import { OK, Refusal, type Reply, refusalOf, SEVERAL_KEYS } from '../replies.ts'
import { integerOf, type Request, type Session, wordOf } from '../session.ts'
import { replyFrom } from '../strings.ts'
import type { CallCommand } from './script-thread.ts'
import { noCommands } from './scripts.ts'

export async function evaluate(session: Session, [command, source, count, ...rest]: Request): Promise<Reply> {
  const { cache, databases } = session
  const keyCount = integerOf(count)
  if (keyCount < 0) throw new Refusal("ERR Number of keys can't be negative")
  if (keyCount > rest.length) throw new Refusal("ERR Number of keys can't be greater than number of args")
  if (keyCount > 1) throw new Refusal(SEVERAL_KEYS)
  const { scripts } = databases
  const script = wordOf(command) === 'EVAL' ? await scripts.add(source as Buffer) : scripts.find(`${source}`)
  if (script === undefined) throw new Refusal('NOSCRIPT No matching script. Please use EVAL.')
  const [keys, given] = [rest.slice(0, keyCount), rest.slice(keyCount)]
  const [key] = keys
  if (key === undefined) return scripts.run(script, [], given, noCommands)
  const work = (run: RunCommand): Reply | Promise<Reply> =>
    script.known === undefined ? scripts.run(script, keys, given, callOn(key, run)) : script.known(run, given)
  return cache.transaction(keyOf(key), work)
}

/** Runs commands in a transaction on this key. */
export function callOn(key: Buffer, run: RunCommand): CallCommand {
  return ([name, target, ...words]) => {
    const word = wordOf(name)
    if (word === 'TIME') return time()
    if (target?.equals(key) !== true) return new Refusal('ERR a script runs commands on its key alone')
    try {
      return replyFrom(run(word === 'UNLINK' ? 'DEL' : (word as CommandName), ...words))
    } catch (error) {
      return refusalOf(error)
    }
  }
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
