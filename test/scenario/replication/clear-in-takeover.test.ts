/**
 * A clear removes the value of an unconfirmed write while its key is taken over (requests.md Q1).
 *
 *   1. The successor writes 'new'. The primary replicates that only to the second backup, and crashes.
 *   2. The successor takes over, and requests the state of the other log. A clear then reaches only the second backup.
 *   3. The fetched log lacks 'new', but lists its write as applied. So the retry is confirmed, and 'old' must be gone.
 *
 * Usually the purge mark of the fetched log removes 'old'. A backup that is catching up has no such mark yet, so only
 * the clear can, which comes with the write id.
 */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy, NAMESPACE } from '../../support/copied.ts'
import { dropMessages, spyOnMessages } from '../../support/messages.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { mesh, products, watch, weighing, withProducts } from '../../support/scenario.ts'

const [PRIMARY, SUCCESSOR, SECOND, CLEARER] = [0, 1, 2, 3]
/** Two of these do not fit into one batch. */
const LARGE = new Uint8Array(200_000)

/** Lets the second backup receive the first of several parts, with 'new' in it. */
function interruptCopy(t: Cluster, others: readonly string[]): void {
  const secondId = mesh(t, SECOND).id
  let parts = 0
  dropMessages(t, PRIMARY, ({ peer, message }) => peer === secondId && message.type === 'follow' && ++parts > 1)
  for (const key of others) watch(t, products(t, PRIMARY).set(key, LARGE))
}

/** The second round of a clear carries its stamp. Its caller crashes after it has sent that to one member. */
async function clearOnlyAtSecond(t: Cluster): Promise<void> {
  const secondId = mesh(t, SECOND).id
  dropMessages(t, CLEARER, ({ peer, message }) => message.type === 'clear' && message.stamp > 0 && peer !== secondId)
  watch(t, products(t, CLEARER).clear())
  await t.run('40ms')
  t.crash(CLEARER)
}

it.each([
  { backup: 'in sync', largeValues: 0 },
  { backup: 'catching up', largeValues: 4 }
])('a confirmed write leaves no older value, if the second backup was $backup', async ({ largeValues }) => {
  const settings = { faults: { delayMsMin: 10, delayMsMax: 10 }, options: weighing([1, 1, 1, 0]) }
  const t = await withProducts(4, 1620, { backups: 2, backupAcks: 0, near: false }, settings)
  const [key] = keysHeldBy(t, 1, PRIMARY, SUCCESSOR, SECOND) as [string]
  const encodedKey = encodeKey(key, 'products')
  const partition = t.partsOf(PRIMARY).topology.partitionOf(NAMESPACE, encodedKey)
  const others = keysOfOnePartition('sim', 'products', largeValues + 1, partition)
  const successorId = mesh(t, SUCCESSOR).id
  await t.until(products(t, PRIMARY).set(key, 'old', { backupAcks: 2 }))

  dropMessages(t, PRIMARY, ({ peer }) => peer === successorId)
  // This write puts the second backup ahead of the successor. While it is in flight, the next ones gather for one batch.
  watch(t, products(t, PRIMARY).set(others.pop() as string, 'first'))
  await t.run('1ms')
  const write = products(t, SUCCESSOR).set(key, 'new')
  const readAfterWrite = watch(
    t,
    write.then(() => products(t, SUCCESSOR).get(key))
  )
  await t.run('15ms')
  interruptCopy(t, others)
  await t.run('50ms')
  expect(t.partsOf(SECOND).store.record(NAMESPACE, encodedKey)?.stamp).toBe(
    t.partsOf(PRIMARY).store.stampOf(NAMESPACE, encodedKey)
  )

  const sent = spyOnMessages(t, SECOND)
  t.crash(PRIMARY)
  const hasReported = (): boolean => sent.some(({ peer, message }) => peer === successorId && message.type === 'states')
  for (const endMs = t.now + 5_000; !hasReported() && t.now < endMs;) await t.run(1)
  expect(hasReported()).toBe(true)
  t.cutOneWay([SUCCESSOR], [SECOND])
  await clearOnlyAtSecond(t)
  // A lookup removes a cleared record before the sweep does.
  expect(t.partsOf(SECOND).store.record(NAMESPACE, encodedKey)).toBeUndefined()
  t.heal()

  expect(await t.until(readAfterWrite.promise)).toBeUndefined()
  expect(mesh(t, SUCCESSOR).stats().writesDeduplicatedTotal).toBe(1)
})
