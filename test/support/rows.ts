/** An origin for tests of writes: its rows, all calls that changed them, and how long each call takes. */

import type { WriterContext } from '../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../lib/testing.ts'

export interface Stored {
  readonly key: string
  readonly value: unknown
  readonly version: string
  readonly member: number
  /** The virtual times of the call and of the change of the row. */
  readonly calledMs: number
  readonly storedMs: number
}

export class Rows {
  readonly rows = new Map<string, unknown>()
  readonly stored: Stored[] = []
  calls = 0
  loads = 0
  /** The delays before the row changes, and between the change and the reply. */
  beforeMs: (key: string, value: unknown) => number = () => 0
  afterMs: (key: string, value: unknown) => number = () => 0
  /** True if the call fails at this point, before or after the row changes. */
  fails: (key: string, value: unknown, when: 'before' | 'after') => boolean = () => false
  /** If true, a row with a higher version is not overwritten. */
  isCareful = false
  #cluster: Cluster | undefined

  /** Sets the mesh whose virtual time counts. It is made after the rows. */
  within(t: Cluster): void {
    this.#cluster = t
  }

  writer(member: number) {
    return async (key: string, value: unknown, { version }: WriterContext): Promise<void> => {
      this.calls++
      const t = this.#cluster as Cluster
      const calledMs = t.now
      await t.sleep(this.beforeMs(key, value))
      if (this.fails(key, value, 'before')) throw new Error('no connection')
      const known = this.stored.findLast(row => row.key === key)
      if (!this.isCareful || known === undefined || known.version < version) {
        if (value === undefined) this.rows.delete(key)
        else this.rows.set(key, value)
        this.stored.push({ key, value, version, member, calledMs, storedMs: t.now })
      }
      await t.sleep(this.afterMs(key, value))
      if (this.fails(key, value, 'after')) throw new Error('the connection was lost after the commit')
    }
  }

  load() {
    return async (key: string): Promise<unknown> => {
      this.loads++
      const t = this.#cluster as Cluster
      const row = this.rows.get(key)
      await t.sleep('1ms')
      return row
    }
  }

  valuesOf(key: string): unknown[] {
    return this.stored.filter(row => row.key === key).map(({ value }) => value)
  }
}
