/**
 * Commands that move a value or a part of it to another key. The keys may have two primaries, so a move takes two steps:
 *
 *   take it from the source ─▶ give it to the target ─▶ refused? give it back
 *
 * This order ensures that no two clients get the same item. The item is lost if this process crashes or is cut off
 * between the steps.
 */
import { type Entry, isMeshError, type Version } from '../../index.ts'
import { unlessWritten } from '../shared/unless-written.ts'
import { keyOf } from './keys.ts'
import { OK, Refusal, type Reply } from './replies.ts'
import { type Database, type Request, type Session, type StoredKey, SYNTAX_ERROR, wordOf } from './session.ts'

const RENAME_TRIES_MAX = 32

export async function rename({ cache }: Session, request: Request): Promise<Reply> {
  const [source, target] = request.slice(1) as [Buffer, Buffer]
  // Probe the primary of the target first, so that the source keeps its value if that primary does not answer.
  await cache.apply(keyOf(target), 'PTTL').catch(error => {
    // The old value of the target may be unknown (requests.md Q8), and is not needed.
    if (!isMeshError(error, 'ERR_MESH_UNAVAILABLE')) throw error
  })
  for await (const { value, version, expiresAt } of triesWith(cache, keyOf(source))) {
    if (source.equals(target)) break
    if (!(await deleteIfSame(cache, keyOf(source), version))) continue
    await cache.set(keyOf(target), value, { expiresAt }).catch(async error => {
      // Restore the source. If the outcome is unknown, a value under both names is better than a lost one.
      if (!isMeshError(error, 'ERR_MESH_BACKUPS')) await cache.compareAndSet(keyOf(source), null, value, { expiresAt })
      throw error
    })
    break
  }
  return OK
}

/** `RENAMENX` takes its steps in the other order, because the source must stay as it is if the target exists. */
export async function renameIfFree({ cache }: Session, request: Request): Promise<Reply> {
  const [source, target] = request.slice(1).map(keyOf) as [StoredKey, StoredKey]
  for await (const { value, version, expiresAt } of triesWith(cache, source)) {
    const written = await cache.compareAndSet(target, null, value, { expiresAt }).catch(async error => {
      if (isMeshError(error, 'ERR_MESH_BACKUPS')) await deleteIfSame(cache, source, version)
      throw error
    })
    if (written === false) return 0
    if (await deleteIfSame(cache, source, version)) break
    if (!(await deleteIfSame(cache, target, written)))
      throw new Refusal('ERR other clients changed both keys meanwhile, so the value was copied and not moved')
  }
  return 1
}

/** Yields the current entry of a key for each attempt to rename it, and throws when the attempts are used up. */
async function* triesWith(cache: Database, key: StoredKey): AsyncIterable<Entry<unknown>> {
  for (let tries = 0; tries < RENAME_TRIES_MAX; tries++) {
    const entry = await cache.getEntry(key)
    if (entry === undefined) throw new Refusal('ERR no such key')
    yield entry
  }
  throw new Refusal(`TRYAGAIN other clients changed the key in all ${RENAME_TRIES_MAX} tries, and it keeps its name`)
}

async function deleteIfSame(cache: Database, key: StoredKey, version: Version): Promise<boolean> {
  return (await cache.compareAndSet(key, version, null, { expiresAt: 0 }).catch(unlessWritten)) !== false
}

/** `LMOVE` and `RPOPLPUSH`. */
export async function moveItem({ cache }: Session, request: Request, command: string): Promise<Reply> {
  const [source, target, ...ends] = request.slice(1) as [Buffer, Buffer, ...Buffer[]]
  const [from, to] = command === 'RPOPLPUSH' ? ['RIGHT', 'LEFT'] : ends.map(wordOf)
  if (![from, to].every(end => end === 'LEFT' || end === 'RIGHT')) throw new Refusal(SYNTAX_ERROR)
  const pop = from === 'LEFT' ? 'LPOP' : 'RPOP'
  const push = to === 'LEFT' ? 'LPUSH' : 'RPUSH'
  if (source.equals(target))
    return cache.transaction(keyOf(source), run => {
      const item = run('LINDEX', from === 'LEFT' ? 0 : -1)
      if (item === null) return null
      // Push before the pop, because a list that becomes empty would lose its TTL.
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
async function orUndo(adding: Promise<unknown>, undo: () => Promise<unknown>): Promise<void> {
  try {
    await adding
  } catch (error) {
    if (isMeshError(error) && error.outcome === undefined && error.code !== 'ERR_MESH_BACKUPS') await undo()
    throw error
  }
}

/** Returns false if the source is empty. Throws if either key has the wrong type, before anything is removed. */
async function mayMove(cache: Database, source: Buffer, target: Buffer, count: 'LLEN' | 'SCARD'): Promise<boolean> {
  if ((await cache.apply(keyOf(source), count)) === 0) return false
  await cache.apply(keyOf(target), count)
  return true
}
