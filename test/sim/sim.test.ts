/**
 * Runs a few dozen seeds, proves that a seed replays, and proves that the checkers can see. For that, it plants bugs
 * that they must find.
 */
import { describe, expect, it } from 'vitest'
import { SingleFlight } from '../../lib/loading/single-flight.ts'
import { MemberTable } from '../../lib/membership/member-table.ts'
import { Membership } from '../../lib/membership/membership.ts'
import { WriteLog } from '../../lib/partition/write-log.ts'
import { Primary } from '../../lib/primary/primary.ts'
import { Client } from '../../lib/rpc/client.ts'
import type { MemberFields } from '../../lib/rpc/messages.ts'
import { Store } from '../../lib/store/store.ts'
import { MeshClock } from '../../lib/store/version.ts'
import { plant } from '../plant.ts'
import { withSeeds } from '../seeds.ts'
import type { Knobs } from './knobs.ts'
import { expectFound } from './planted.ts'
import { runSeed } from './run.ts'

/** Most faults are off, so that the planted bug stands out. */
const FEW_FAULTS: Partial<Knobs> = {
  ...{ crash: false, split: false, oneWay: false, pause: false, loss: false },
  ...{ powerLoss: false, brokenPaths: false, slowLoops: false },
  ...{ stoppedClocks: false, lostMinute: false, wrongClocks: false }
}

const ONLY_JOINS_AND_LEAVES: Partial<Knobs> = { ...FEW_FAULTS, lostLinks: false, lateWrites: false, pressure: false }

describe('the simulator', () => {
  withSeeds('finds no violation', { from: 1, count: 40 }, async seed => {
    expect((await runSeed(seed)).violation, `replay: npm run sim -- --seed ${seed}`).toBeUndefined()
  })

  withSeeds('loses no count while members join and leave', { from: 1, count: 5 }, async seed => {
    const knobs = { ...ONLY_JOINS_AND_LEAVES, counts: true, commands: true, leave: true, rolling: true }
    expect((await runSeed(seed, { knobs })).violation).toBeUndefined()
  })

  it('replays a seed event by event', async () => {
    const [first, second] = [await runSeed(1), await runSeed(1)]
    expect(second.traceHash).toBe(first.traceHash)
    expect(second.steps).toBe(first.steps)
    expect(first.calls).toBeGreaterThan(50)
    expect((await runSeed(2)).traceHash).not.toBe(first.traceHash)
  })
})

/** Plants another reaction to records about the member itself. */
function hearAboutSelf(react: (table: MemberTable, record: MemberFields, nowMs: number) => void): void {
  const { hear } = MemberTable.prototype
  plant(MemberTable.prototype, 'hear', function (this: MemberTable, sender, records, nowMs) {
    for (const record of records) if (record.id === this.self.id) react(this, record, nowMs)
    const recordsOfOthers = records.filter(record => record.id !== this.self.id)
    return hear.call(this, sender, recordsOfOthers, nowMs)
  })
}

describe('the checkers find', { tags: ['long'] }, () => {
  it('a primary that forgets its running loads', async () => {
    plant(SingleFlight.prototype, 'openLoad', () => undefined)
    await expectFound(/^one origin call/, { from: 2 })
  })

  it('a load that is stored although the key was deleted meanwhile', async () => {
    plant(SingleFlight.prototype, 'fence', () => {})
    await expectFound(/^(no stale read|versions rise)/, { from: 25 })
  })

  it('a clock that gives the same version twice', async () => {
    plant(MeshClock.prototype, 'stamp', () => 4_096_000)
    await expectFound(/^versions rise/)
  })

  it('a member that never refutes its own death', async () => {
    hearAboutSelf(() => {})
    await expectFound(/^views converge/)
  })

  it('a member that accepts its own death', async () => {
    hearAboutSelf((table, record, nowMs) => {
      if (record.status === 'dead') table.declareDead(record.id, nowMs)
    })
    await expectFound(/^a member sees itself/, { from: 3 })
  })

  it('a member that refutes its death without a higher incarnation', async () => {
    const { tellOfSelf } = MemberTable.prototype
    plant(MemberTable.prototype, 'tellOfSelf', function (this: MemberTable, self) {
      tellOfSelf.call(this, { ...self, incarnation: this.self.incarnation })
    })
    await expectFound(/^views converge/)
  })

  it('a member that stops before it has said goodbye', async () => {
    plant(Membership.prototype, 'leave', function (this: Membership) {
      return this.stop().then(() => new Promise(() => {}))
    })
    await expectFound(/^(no suspicion after a leave|views converge)/, {
      from: 30,
      knobs: { leave: true, crash: false, powerLoss: false }
    })
  })

  it('members that never declare anybody dead', async () => {
    plant(MemberTable.prototype, 'declareDead', () => {})
    await expectFound(/^views converge/, { from: 69 })
  })

  it('a reply that never reaches its caller', async () => {
    const { reply } = Client.prototype
    plant(Client.prototype, 'reply', function (this: Client, peer, call, answer) {
      if (answer.type !== 'loaded') reply.call(this, peer, call, answer)
    })
    await expectFound(/^(everything settles|reads end in time)/)
  })

  it('a primary that makes a repeated write twice', async () => {
    plant(WriteLog.prototype, 'replyTo', () => undefined)
    await expectFound(/^no add twice/, { from: 34 })
  })

  it('an add that is acknowledged but not counted', async () => {
    const { perform } = Primary.prototype
    let adds = 0
    plant(Primary.prototype, 'perform', function (this: Primary, change) {
      const lost = change.type === 'add' && ++adds % 10 === 0
      return perform.call(this, lost ? { ...change, by: 0 } : change)
    })
    await expectFound(/^no add lost/, { from: 61 })
  })

  it('a command that is acknowledged but not made, while members join and leave', async () => {
    const { perform } = Primary.prototype
    let commands = 0
    plant(Primary.prototype, 'perform', function (this: Primary, change) {
      const lost = change.type === 'apply' && change.command === 'INCR' && ++commands % 10 === 0
      return perform.call(this, lost ? { ...change, command: 'INCRBY', arguments: [Buffer.from('0')] } : change)
    })
    const knobs = { ...ONLY_JOINS_AND_LEAVES, counts: true, commands: true, leave: true, rolling: true }
    await expectFound(/^no add lost/, { knobs })
  })

  it('a `compareAndSet` that succeeds for every caller', async () => {
    const { perform } = Primary.prototype
    plant(Primary.prototype, 'perform', function (this: Primary, change) {
      if (change.type !== 'compareAndSet') return perform.call(this, change)
      const reply = perform.call(this, { ...change, type: 'write' })
      return reply.type === 'written' ? { ...reply, type: 'compared', done: true } : reply
    })
    await expectFound(/^one compare wins/, { from: 69 })
  })

  it('a clear that removes no records', async () => {
    plant(Store.prototype, 'addRangeTombstone', () => {})
    await expectFound(/^no stale read/, { from: 6 })
  })

  it('a `keys()` that leaves out a key', async () => {
    const { keysIn } = Store.prototype
    plant(Store.prototype, 'keysIn', function* (this: Store, ...where) {
      for (const key of keysIn.apply(this, where)) if (key !== 'sk3') yield key
    })
    await expectFound(/^no key missed/, { from: 19, knobs: { ...FEW_FAULTS, clears: true } })
  })
})
