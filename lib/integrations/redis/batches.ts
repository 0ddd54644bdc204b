/**
 * `MULTI`, `EXEC` and `WATCH`. The queued commands (a *batch*) run group by group. The keys belong to several members,
 * so a batch is not isolated: commands of other clients may run in between.
 *
 * A group is a run of adjacent commands with the same name. They run concurrently, like an `MSET`, because libraries
 * send their "set many" this way. The next group waits for the whole group, so that `LPUSH queue job` follows
 * `HSET job`.
 */

import { runAll } from '../server/pipeline.ts'
import { keyOf } from './keys.ts'
import {
  bytesIn,
  limited,
  memoryOf,
  NO_LIST,
  OK,
  Refusal,
  type Reply,
  refusalOf,
  severalKeys,
  Written
} from './replies.ts'
import { transactOn, usesOnly } from './scripts/evaluate.ts'
import { type Answer, type Request, type Session, type Watched, wordOf } from './session.ts'

/** An expiry command stays in the current group if it has the same key as the command before it. */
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
  session.mayBlock = false
  return runEach(session, batch, request => session.execute(request)).finally(() => {
    session.mayBlock = true
  })
}

/** A command whose reply does not fit in memory has taken effect all the same. */
async function runEach(session: Session, batch: readonly Request[], run: (request: Request) => Answer): Promise<Reply> {
  const replies: Reply[] = []
  let bytes = 0
  await runAll<InGroup, Reply>(
    {
      run: ({ request }) => run(request),
      useOf: ({ request, group }) => session.useOf(request, group),
      refusalOf,
      bytesIn: memoryOf
    },
    inGroups(batch),
    whole => {
      const reply = session.reported(limited(whole, bytes))
      replies.push(new Written(reply, session.protocol))
      bytes += bytesIn(reply)
    }
  )
  return replies
}

interface InGroup {
  readonly request: Request
  /** The name of the command with which its group begins. */
  readonly group: string
}

function* inGroups(batch: readonly Request[]): Iterable<InGroup> {
  let group = ''
  for (const [place, request] of batch.entries()) {
    const name = wordOf(request[0])
    const isInGroup = EXPIRES.test(name) && batch[place - 1]?.[1]?.equals(request[1] as Buffer)
    if (!isInGroup) group = name
    yield { request, group }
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

/** `WATCH`. The next batch is aborted if the key changes first. Such a batch is atomic, so it is limited to one key. */
export async function watch(session: Session, [, ...names]: Request): Promise<Reply> {
  if (session.batch !== undefined) throw new Refusal('ERR WATCH inside MULTI is not allowed')
  const name = session.watched?.name ?? (names[0] as Buffer)
  if (!names.every(other => other.equals(name))) throw severalKeys('WATCH')
  if (session.watched !== undefined) return OK
  const unread = { cache: session.cache, name: Buffer.from(name), version: null }
  session.watched = unread
  session.watched = { ...unread, version: (await unread.cache.getEntry(keyOf(name)))?.version }
  return OK
}

export function unwatch(session: Session): Reply {
  session.watched = undefined
  return OK
}

function runIfSame(session: Session, watched: Watched, batch: readonly Request[]): Promise<Reply> {
  const { cache } = session
  const { name, version } = watched
  if (cache !== watched.cache || !batch.every(request => usesOnly(name, request))) throw severalKeys('WATCH')
  return transactOn(session, name, session.protocol, (call, _, now) =>
    now === version ? runEach(session, batch, call) : NO_LIST
  )
}
