/**
 * Drafts in the random histories of regions. Each region has a cache that no other one writes. It invalidates a tag, and
 * then writes a value with that tag. The other regions hear of both, and must never cause the loss of the value.
 */
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh, orOurError } from '../../support/scenario.ts'

export class RegionDrafts {
  readonly #t: Cluster
  #confirmed: { readonly region: number; readonly index: number; readonly key: string }[] = []
  #count = 0

  constructor(t: Cluster) {
    this.#t = t
  }

  static declare(member: Mesh, regions: number): void {
    for (let region = 0; region < regions; region++)
      member.cache(`drafts${region}`, { ttl: '1d', regions: 'invalidate' })
  }

  async add(region: number, index: number): Promise<void> {
    const cache = mesh(this.#t, index).cache(`drafts${region}`)
    const key = `d${this.#count++}`
    const written = cache.invalidateTag(key).then(() => cache.set(key, 'here', { tags: [key] }))
    // Errors are expected while members crash.
    await this.#t.until(orOurError(written.then(() => this.#confirmed.push({ region, index, key }))))
  }

  /** The region has stopped without files. */
  forget(region: number): void {
    this.#confirmed = this.#confirmed.filter(draft => draft.region !== region)
  }

  async judge(): Promise<void> {
    for (const { region, index, key } of this.#confirmed)
      if (!(await this.#t.until(mesh(this.#t, index).cache(`drafts${region}`).has(key))))
        throw new Error(`later values stay: region ${region} has lost its draft ${key}`)
  }
}
