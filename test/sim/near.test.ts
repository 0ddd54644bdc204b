/** Plants bugs in the near cache. Checkers find each of them by the results of clients. */
import { describe, it } from 'vitest'
import { NearCache } from '../../lib/cache/near-cache/near-cache.ts'
import { NearCaches } from '../../lib/cache/near-cache/near-caches.ts'
import { plant } from '../support/plant.ts'
import { expectFound } from './planted.ts'

const FOUND = /^(near entries keep up|deletes stay deleted|reads go forward)/

describe('the checkers find', { tags: ['long'] }, () => {
  it('a near entry that answers for longer than two seconds', async () => {
    const { keep } = NearCache.prototype
    plant(NearCache.prototype, 'keep', function (this: NearCache, encodedKey, key, fetched, ageMs) {
      keep.call(this, encodedKey, key, fetched, ageMs - 3_000)
    })
    await expectFound(FOUND, { near: true, gossipLoss: true, backups: 0 })
  })

  it('a member that keeps its near entry after its own write', async () => {
    plant(NearCaches.prototype, 'written', () => {})
    await expectFound(FOUND, { near: true })
  })
})
