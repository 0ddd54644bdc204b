/** Calls of the simulated applications. Checkers hear of each call when it begins and when it completes. */

import type { Mesh } from '../../../lib/api/mesh.ts'
import { isMeshError } from '../../../lib/base/errors.ts'
import type { Cluster } from '../../../lib/testing.ts'
import type { Checker, ClientCall } from '../checkers/checker.ts'
import { failedCallIn } from './origin.ts'

/** The reason of a caller that aborts its call. */
export const GAVE_UP = 'gave up'

export interface CallHooks {
  tellCheckers(tell: (checker: Checker) => void): void
  reportViolation(error: Error): void
  /** Called when a call begins, and again if it succeeds. */
  onCall(call: Pick<ClientCall, 'kind' | 'cache' | 'key' | 'member'>, isOver: boolean): void
}

type NewCall = Pick<ClientCall, 'kind' | 'cache' | 'key' | 'member' | 'isPart'> & Partial<ClientCall>

export class Calls {
  readonly #cluster: Cluster
  readonly #hooks: CallHooks
  /** Open calls, with the mesh that was called. A crashed member answers nobody, so its calls do not count. */
  readonly #pending = new Map<Promise<void>, Mesh>()
  count = 0

  constructor(cluster: Cluster, hooks: CallHooks) {
    this.#cluster = cluster
    this.#hooks = hooks
  }

  /** The number of open calls of these members. */
  pendingCount(meshes: readonly Mesh[]): number {
    return [...this.#pending.values()].filter(mesh => meshes.includes(mesh)).length
  }

  /** Runs a call whose result is not judged. It may fail because of a fault, but only with an error of the mesh. */
  runUnjudged(work: Promise<unknown>): void {
    work.catch(error => this.#reportUnlessExpected(error))
  }

  #reportUnlessExpected(error: unknown): void {
    if (!isMeshError(error) && (error as Error).message !== GAVE_UP) this.#hooks.reportViolation(error as Error)
  }

  /** Resolves when the call has completed, also if it has failed. */
  run(newCall: NewCall, work: () => Promise<Partial<ClientCall>>): Promise<void> {
    this.count++
    const { tellCheckers } = this.#hooks
    const beganMs = this.#cluster.now
    const backupsMax = this.#backupsPossible()
    tellCheckers(checker => checker.callBegan?.({ ...newCall, beganMs }))
    this.#hooks.onCall(newCall, false)
    const finish = (result: Partial<ClientCall>): ClientCall => {
      const call: ClientCall = { ...newCall, ...result, beganMs, endedMs: this.#cluster.now }
      // With fewer backups in the mesh, a change waits for fewer.
      const possible = Math.min(backupsMax, this.#backupsPossible())
      if (possible <= 0) call.acks = 0
      else if (typeof call.acks === 'number') call.acks = Math.min(call.acks, possible)
      this.#cluster.world.note(`client ${JSON.stringify(call)}`)
      tellCheckers(checker => checker.callEnded?.(call))
      if (call.failed === undefined) this.#hooks.onCall(call, true)
      return call
    }
    const fail = (error: Error & { code?: string; outcome?: string }): void => {
      this.#reportUnlessExpected(error)
      const toldOf = error.code === 'ERR_MESH_LOAD' ? { toldOf: failedCallIn(error.message) } : {}
      const isUnknown = error.outcome === 'unknown' || error.code === 'ERR_MESH_BACKUPS'
      const call = finish({ failed: `${error.code ?? error}`, ...toldOf, ...(isUnknown && { isUnknown: true }) })
      tellCheckers(checker => checker.callFailed?.(error, call))
    }
    const pending = work()
      .then(finish, fail)
      .then(() => {})
      .finally(() => this.#pending.delete(pending))
    this.#pending.set(pending, this.#cluster.meshes[newCall.member] as Mesh)
    return pending
  }

  /** The number of possible backups in the smallest view, because its member may be the primary. */
  #backupsPossible(): number {
    const serving = this.#cluster.meshes.filter(({ state }) => state === 'ready' || state === 'leaving')
    return Math.min(...serving.map(({ members }) => members.filter(({ weight }) => weight > 0).length - 1))
  }
}
