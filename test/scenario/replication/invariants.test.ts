/** The simulator checks the invariants of each partition, so a broken state fails a run before any caller notices it. */
import { expect, it } from 'vitest'
import { LocalLog } from '../../../lib/replication/state/local-log.ts'
import { Partition } from '../../../lib/replication/state/partition.ts'
import { plant } from '../../support/plant.ts'
import { keyOf, mesh, products, watch, withProducts } from '../../support/scenario.ts'

it('a run fails if a log still leads after its member has resigned', async () => {
  const t = await withProducts(2, 13_610)
  plant(LocalLog.prototype, 'stopLeading', () => {})
  await expect(t.until(mesh(t, 0).leave())).rejects.toThrow(
    /^Partition \d+ of member-0: .*invariant broken: the log of a primary leads, and no other does/
  )
})

it('a run fails if a log breaks an invariant in a message handler, whose errors a member only logs', async () => {
  const t = await withProducts(2, 13_611, { backups: 1 })
  const { followed } = Partition.prototype
  plant(Partition.prototype, 'followed', function (this: Partition, part) {
    const start = part.start && { ...part.start, history: [...part.start.history, ...part.start.history] }
    return followed.call(this, { ...part, start })
  })
  watch(t, products(t, 0).set(keyOf(t, 0), 'v'))
  await expect(t.run('1s')).rejects.toThrow(/^Partition \d+ of member-1: .*invariant broken: each epoch of a history/)
})
