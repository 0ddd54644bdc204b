/** The store behind a simulated mesh, with one member for each process of the application. */
import { EventEmitter } from 'node:events'
import session from 'express-session'
import { sessionStore } from '../../../lib/integrations/session.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { SimulatedStore, shareClock } from '../../integrations/session/simulated-store.ts'
import { mesh } from '../../support/scenario.ts'
import { CACHE_TTL_MS, PROCESSES, type Setup, STEP_MS } from './history.ts'
import type { Move, Side } from './play.ts'

export class BehindMesh implements Side {
  readonly store: SimulatedStore
  readonly #t: Cluster
  readonly #setup: Setup

  private constructor(t: Cluster, setup: Setup) {
    this.#t = t
    this.#setup = setup
    this.store = new SimulatedStore(ms => t.sleep(ms), setup.quirks)
  }

  static async start(setup: Setup): Promise<BehindMesh> {
    const t = cluster(PROCESSES, { seed: 16_601 })
    await shareClock(t)
    return new BehindMesh(t, setup)
  }

  /** There is no fault, so there should be none. */
  get warnings(): string[] {
    return this.#t.meshes.flatMap(member => member.memberStats().warnings.map(({ message }) => message))
  }

  storeFor(process: number): object {
    const Store = this.#setup.framework === 'Express' ? session.Store : EventEmitter
    return sessionStore(mesh(this.#t, process), Store, { store: this.store, cacheTtl: CACHE_TTL_MS })
  }

  run(ms: number): Promise<void> {
    return this.#t.run(ms)
  }

  async step([first, second]: readonly Move[], racedAfterMs: number): Promise<void> {
    first?.start()
    await this.run(racedAfterMs)
    second?.start()
    await this.run(STEP_MS - racedAfterMs)
  }
}
