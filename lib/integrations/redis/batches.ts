/**
 * `MULTI`: the commands until `EXEC` run row by row. Commands of other clients may run in between, because the keys belong
 * to several members.
 *
 * A row is made of commands with one name, and runs at once, like `MSET`. Libraries send their "set many" in this way. The
 * next row waits for all of it, so that `LPUSH queue job` follows `HSET job`.
 */

import { runAll } from '../door/pipeline.ts'
import { keyOf } from './keys.ts'
import { bytesIn, limited, NO_LIST, OK, Refusal, type Reply, refusalOf, SEVERAL_KEYS } from './replies.ts'
import { callOn } from './scripts/evaluate.ts'
import { type Answer, type Request, type Session, type Watched, wordOf } from './session.ts'

/** Such a command stays in the row if it has the key of the command before it. */
const EXPIRES = /^P?EXPIRE(AT)?$/

export function begin(session: Session): Reply {
  if (session.batch !== undefined) throw new Refusal('ERR MULTI calls can not be nested')
  session.batch = []
  return OK
}

export async function finish(session: Session): Promise<Reply> {
  const { batch, isBatchBroken, watched } = endOf(session, 'EXEC')
  if (isBatchBroken) throw new Refusal('EXECABORT Transaction discarded because of previous errors.')
  if (watched !== undefined) return runIfSame(session, watched, batch)
  return runEach(session, batch, request => session.execute(request))
}

/** A command whose reply finds no room has taken effect all the same. */
async function runEach(session: Session, batch: readonly Request[], run: (request: Request) => Answer): Promise<Reply> {
  const commands = inRows(batch)
  const replies: Reply[] = []
  let bytes = 0
  await runAll<InRow, Reply>(
    {
      run: ({ request }) => run(request),
      useOf: ({ request, row }) => session.useOf(request, row),
      refusalOf,
      bytesIn
    },
    () => commands.next().value,
    whole => {
      const reply = limited(whole, bytes)
      replies.push(reply)
      bytes += bytesIn(reply)
    }
  )
  return replies
}

interface InRow {
  readonly request: Request
  /** The name of the command with which its row begins. */
  readonly row: string
}

function* inRows(batch: readonly Request[]): Generator<InRow, undefined> {
  let row = ''
  for (const [place, request] of batch.entries()) {
    const name = wordOf(request[0])
    const isInRow = EXPIRES.test(name) && batch[place - 1]?.[1]?.equals(request[1] as Buffer)
    if (!isInRow) row = name
    yield { request, row }
  }
}

export function discard(session: Session): Reply {
  endOf(session, 'DISCARD')
  return OK
}

function endOf(session: Session, command: string) {
  const { batch, isBatchBroken, watched } = session
  if (batch === undefined) throw new Refusal(`ERR ${command} without MULTI`)
  session.batch = undefined
  session.isBatchBroken = false
  session.watched = undefined
  return { batch, isBatchBroken, watched }
}

/** The next batch does nothing if the key changes before it. Such a batch takes effect in one step, so it has one key. */
export async function watch(session: Session, [, ...names]: Request): Promise<Reply> {
  if (session.batch !== undefined) throw new Refusal('ERR WATCH inside MULTI is not allowed')
  const name = session.watched?.name ?? (names[0] as Buffer)
  if (!names.every(other => other.equals(name))) throw new Refusal(SEVERAL_KEYS)
  const { cache } = session
  session.watched ??= { cache, name: Buffer.from(name), version: (await cache.getEntry(keyOf(name)))?.version }
  return OK
}

export function unwatch(session: Session): Reply {
  session.watched = undefined
  return OK
}

function runIfSame(session: Session, watched: Watched, batch: readonly Request[]): Promise<Reply> {
  const { cache } = session
  const { name, version } = watched
  if (cache !== watched.cache || !batch.every(([, key]) => key?.equals(name))) throw new Refusal(SEVERAL_KEYS)
  return cache.transaction(keyOf(name), (run, now) =>
    now === version ? runEach(session, batch, callOn(name, run)) : NO_LIST
  )
}
