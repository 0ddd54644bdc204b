/**
 * The order of the commands of one client: each one waits for the earlier ones that use its keys.
 *
 *   INCR a ─▶ EXPIRE a        Four commands take two round trips,
 *   INCR b ─▶ EXPIRE b        and so do two hundred.
 *
 * It works like a read-write lock for each key: a write runs alone, and reads may run together.
 */
import { randomInt } from 'node:crypto'

/** Maximum number of concurrent reads of one key. They share a request, and all get their copy in the same turn. */
const COPIES_MAX = 8

export interface KeyUse {
  /** Their hashes. If two keys collide, a command only waits longer than it has to. */
  readonly keys: readonly number[]
  readonly isWrite: boolean
  /** The primary runs the command, so the value stays there. */
  readonly isAtPrimary?: boolean
}

export class KeyOrder<User extends { readonly use: KeyUse }> {
  /** For each key: its last write if there is one, and the reads after it. */
  readonly #users = new Map<number, User[]>()
  /** The total number of keys of all users. A command without a key counts as one. */
  size = 0

  /** Returns the earlier users that must complete before this one begins. Some may have completed already. */
  add(user: User): User[] {
    const { keys } = user.use
    const earlier: User[] = []
    this.size += Math.max(1, keys.length)
    for (const key of keys) {
      const users = this.#users.get(key)
      if (users === undefined) this.#users.set(key, [user])
      // A command may name a key twice.
      else if (users.at(-1) !== user) earlier.push(...this.#follow(users, user))
    }
    return earlier
  }

  #follow(users: User[], user: User): readonly User[] {
    if (user.use.isWrite) return users.splice(0, users.length, user)
    const write = users[0]?.use.isWrite ? users[0] : undefined
    const copying = user.use.isAtPrimary ? [] : users.filter(({ use }) => !use.isAtPrimary)
    // An earlier read has waited for the write already.
    const before = copying.at(-COPIES_MAX) ?? write
    users.push(user)
    return before === undefined ? [] : [before]
  }
}

/** A random seed against hash flooding: a client could otherwise choose thousands of keys that share a bucket. */
const SEED = randomInt(2 ** 30)

/** 30 bits of FNV-1a. */
export function hashOf(key: Uint8Array): number {
  let hash = SEED
  for (let i = 0; i < key.length; i++) hash = Math.imul(hash ^ (key[i] as number), 0x01000193)
  return (hash ^ (hash >>> 30)) & 0x3fffffff
}
