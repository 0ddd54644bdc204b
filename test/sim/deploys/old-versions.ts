/**
 * The excuses of `deploys.ts` for a version of a cache that no running process declares or persists. The mesh may not
 * know such a version, so a delete can miss it (deletes.md T8), and a member can skip it in its files (persistence.md D2).
 */
import { type StoredKey, Violation } from '../checkers/checker.ts'
import { allBackupsExist } from '../checkers/replica-count.ts'
import { replicasConverge } from '../checkers/replicas-converge.ts'
import type { ExcuseName, Excuses } from '../excuses.ts'

/** The state of one version of a key when the key is changed. */
interface Reach {
  /** A running process has this version. */
  readonly isDeclared: boolean
  /** The only member with a value is cut off. */
  readonly isAtLonerOnly: boolean
}

/** A restart of all members, after which some may have restored the values of a version, and others not. */
interface PartialRestore {
  readonly version: number
  /** All values in the files have a lower stamp. */
  readonly exitStamp: number
  readonly excuse: ExcuseName
}

export class OldVersions {
  /** The versions of keys that the last change has missed, as `version/key`. */
  readonly #missed = new Set<string>()
  readonly #restores: PartialRestore[] = []
  readonly #excuses: Excuses

  constructor(excuses: Excuses) {
    this.#excuses = excuses
  }

  /** Notes a change that should replace or delete this version of the key. */
  changed(key: string, version: number, { isDeclared, isAtLonerOnly }: Reach): void {
    if (!isDeclared && isAtLonerOnly) this.#missed.add(`${version}/${key}`)
    else this.#missed.delete(`${version}/${key}`)
  }

  restoredInPart(version: number, exitStamp: number, excuse: ExcuseName): void {
    this.#restores.push({ version, exitStamp, excuse })
  }

  excusesOldValue(key: string, version: number): boolean {
    return this.#excuses.accept('delete missed an undeclared version', this.#missed.has(`${version}/${key}`))
  }

  /** True if a replica has a value from before a partial restore of its version. */
  excusesRestored({ records }: StoredKey, version: number): boolean {
    const oldestStamp = Math.min(...records.values().map(({ stamp }) => stamp))
    const restore = this.#restores.findLast(each => each.version === version && oldestStamp < each.exitStamp)
    return restore !== undefined && this.#excuses.accept(restore.excuse, true)
  }

  /** Throws unless exactly the replicas of the key have its value, or a partial restore explains why not. */
  judgeReplicas(stored: StoredKey, version: number): void {
    try {
      for (const checker of [replicasConverge, allBackupsExist])
        checker({ pressure: false }).recordsSettled?.({ storedKeys: [stored] })
    } catch (error) {
      if (!(error instanceof Violation && this.excusesRestored(stored, version))) throw error
    }
  }
}
