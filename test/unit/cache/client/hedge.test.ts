import { expect, it } from 'vitest'
import { BackupClient, type BackupClientDeps, HedgeBudget } from '../../../../lib/cache/client/failover.ts'

/** The members that a hedge asks, if the read has gone to 'a' and the partition has these replicas now. */
function hedgedTo(...replicas: string[]): string[] {
  const asked: string[] = []
  const deps = {
    client: { begin: (peer: string) => ({ departure: asked.push(peer) }) },
    topology: { self: 'reader', replicasOf: () => replicas, responsivenessOf: () => 'prompt' },
    monotonicReads: { seenStamp: () => 0 },
    stats: { readsHedgedTotal: 0 },
    budget: new HedgeBudget()
  }
  const read = { request: { definition: { backups: 1 } }, partition: 0, attemptMs: 100 }
  new BackupClient(deps as unknown as BackupClientDeps).hedge(read as never, 'a', 'silent', () => {})
  return asked
}

it('a hedge asks the backup', () => {
  expect(hedgedTo('a', 'b')).toEqual(['b'])
})

it('a hedge asks the same member if it has become primary meanwhile, and not its empty backup', () => {
  expect(hedgedTo('b', 'c')).toEqual(['b'])
})
