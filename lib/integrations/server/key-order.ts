/**
 * The order of the commands of one client: each one waits for the earlier ones that use its keys.
 *
 *   INCR a ─▶ EXPIRE a        Four commands take two round trips,
 *   INCR b ─▶ EXPIRE b        and so do two hundred.
 *
 * A write runs alone with its key. Reads of a key may run together.
 */
import { randomInt } from 'node:crypto'

/** Reads that fetch one value share a request. Each gets a copy, all in one turn. */
const COPIES_MAX = 8

export interface KeyUse {
  /** Their hashes. If two keys collide, a command only waits longer than it has to. */
  readonly keys: readonly number[]
  readonly isWrite: boolean
  /** The primary runs the command, so the value stays there. */
  readonly isAtPrimary?: boolean
}

export class KeyOrder<User extends { readonly use: KeyUse }> {
  /** For each key: its last write if there is one, and the reads behind it. */
  readonly #users = new Map<number, User[]>()
  /** The keys of all users. A command that lacks its key counts too. */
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

/** Without it, a client could choose thousands of keys whose hashes share a bucket of a `Map`. */
const SEED = randomInt(2 ** 30)

/** 30 bits of FNV-1a. */
export function hashOf(key: Uint8Array): number {
  let hash = SEED
  for (let i = 0; i < key.length; i++) hash = Math.imul(hash ^ (key[i] as number), 0x01000193)
  return (hash ^ (hash >>> 30)) & 0x3fffffff
}
