/**
 * Commands that move a value or a part of it to another key. The keys may have two primaries, so a move takes two steps:
 *
 *   take it from the source ─▶ give it to the target ─▶ refused? give it back
 *
 * In this order, no two clients get the same thing. It is lost if this process crashes between the steps.
 */
import { isMeshError } from '../../index.ts'
import { unlessWritten } from '../unless-written.ts'
import { write } from './copies.ts'
import { keyOf } from './keys.ts'
import { OK, Refusal, type Reply } from './replies.ts'
import { type Database, type Request, type Session, SYNTAX_ERROR, wordOf } from './session.ts'

const RENAME_TRIES_MAX = 32

/** `RENAME`, and `RENAMENX` for a new name that is free. */
export async function rename({ cache }: Session, request: Request, command: string): Promise<Reply> {
  const [source, target] = request.slice(1) as [Buffer, Buffer]
  const mustBeFree = command === 'RENAMENX'
  const isTaken = mustBeFree && (await cache.has(keyOf(target)))
  for (let tries = 0; tries < RENAME_TRIES_MAX; tries++) {
    const entry = await cache.getEntry(keyOf(source))
    if (entry === undefined) throw new Refusal('ERR no such key')
    if (isTaken || source.equals(target)) return mustBeFree ? 0 : OK
    const deleting = cache.compareAndSet(keyOf(source), entry.version, null, { expiresAt: 0 })
    if ((await deleting.catch(unlessWritten)) === false) continue
    const giveBack = () => write(cache, source, entry, true)
    if (await orUndo(write(cache, target, entry, mustBeFree), giveBack)) return mustBeFree ? 1 : OK
    await giveBack()
    return 0
  }
  throw new Refusal(`TRYAGAIN other clients changed the key in all ${RENAME_TRIES_MAX} tries, and it keeps its name`)
}

/** `LMOVE` and `RPOPLPUSH`. */
export async function moveItem({ cache }: Session, request: Request, command: string): Promise<Reply> {
  const [source, target, ...ends] = request.slice(1) as [Buffer, Buffer, ...Buffer[]]
  const [from, to] = command === 'RPOPLPUSH' ? ['RIGHT', 'LEFT'] : ends.map(wordOf)
  if (![from, to].every(end => end === 'LEFT' || end === 'RIGHT')) throw new Refusal(SYNTAX_ERROR)
  const [pop, push] = [from === 'LEFT' ? 'LPOP' : 'RPOP', to === 'LEFT' ? 'LPUSH' : 'RPUSH'] as const
  if (source.equals(target))
    return cache.transaction(keyOf(source), run => {
      const item = run('LINDEX', from === 'LEFT' ? 0 : -1)
      if (item === null) return null
      // An empty list would lose its time.
      run(push, item)
      return run(pop) as Buffer
    })
  if (!(await mayMove(cache, source, target, 'LLEN'))) return null
  const item = (await cache.apply(keyOf(source), pop)) as Buffer | null
  const back = from === 'LEFT' ? 'LPUSH' : 'RPUSH'
  if (item !== null) await orUndo(cache.apply(keyOf(target), push, item), () => cache.apply(keyOf(source), back, item))
  return item
}

/** `SMOVE`. */
export async function moveMember({ cache }: Session, request: Request): Promise<Reply> {
  const [source, target, member] = request.slice(1) as [Buffer, Buffer, Buffer]
  if (!(await mayMove(cache, source, target, 'SCARD'))) return 0
  if (source.equals(target)) return cache.apply(keyOf(source), 'SISMEMBER', member)
  if ((await cache.apply(keyOf(source), 'SREM', member).catch(unlessWritten)) === 0) return 0
  const addTo = (name: Buffer) => cache.apply(keyOf(name), 'SADD', member)
  await orUndo(addTo(target), () => addTo(source))
  return 1
}

/** Undoes the first step if the target has refused the second one. After other errors, the target may have changed. */
async function orUndo<T>(adding: Promise<T>, undo: () => Promise<unknown>): Promise<T> {
  try {
    return await adding
  } catch (error) {
    if (isMeshError(error) && error.outcome === undefined && error.code !== 'ERR_MESH_BACKUPS') await undo()
    throw error
  }
}

/** Refuses values of another type before a part is taken. */
async function mayMove(cache: Database, source: Buffer, target: Buffer, count: 'LLEN' | 'SCARD'): Promise<boolean> {
  if ((await cache.apply(keyOf(source), count)) === 0) return false
  await cache.apply(keyOf(target), count)
  return true
}
