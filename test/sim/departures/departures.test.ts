import { expect, it } from 'vitest'
import { NO_BYTES } from '../../../lib/base/bytes.ts'
import { ScatterGather } from '../../../lib/cache/client/scatter-gather.ts'
import { JoinPacer } from '../../../lib/cluster/topology/join-pacer.ts'
import { Topology } from '../../../lib/cluster/topology/topology.ts'
import { SentRecords } from '../../../lib/replication/grown-records.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { expectFoundIn } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import { runDepartures } from './departures.ts'

withSeeds('no call fails while members depart', { from: 3, count: 6, isLong: true }, async seed => {
  expect((await runDepartures(seed)).violation, replayCommand(seed, 'departures')).toBeUndefined()
})

it('no call fails if a newcomer takes over just before the exit of a member is proved', {
  tags: ['long']
}, async () => {
  const seed = 154_701_058
  expect((await runDepartures(seed)).violation, replayCommand(seed, 'departures')).toBeUndefined()
})

it('only `waitForBackups` waits for the copies of a rolling deploy', { tags: ['long'] }, async () => {
  const seed = 162_900_016
  expect((await runDepartures(seed)).violation, replayCommand(seed, 'departures')).toBeUndefined()
})

it('random departures find a list of keys that gives up before a lost machine is found', {
  tags: ['long']
}, async () => {
  const { pages } = ScatterGather.prototype
  plant(ScatterGather.prototype, 'pages', function (this: ScatterGather, definition, prefix, _timeoutMs, signal) {
    return pages.call(this, definition, prefix, 2_000, signal)
  })
  const knobs = { departure: 'powerLoss', deploy: 'none', hasRegion: false } as const
  await expectFoundIn(seed => runDepartures(seed, { knobs }), /no call fails: the size/)
})

it('random departures find a newcomer that serves first although the stores are large', {
  tags: ['long']
}, async () => {
  const { helloReceived } = JoinPacer.prototype
  plant(JoinPacer.prototype, 'helloReceived', function (this: JoinPacer, peer, { isBusy }) {
    helloReceived.call(this, peer, { isBusy, transferMs: 0 })
  })
  const knobs = { deploy: 'rolling', departure: 'crash', busy: true, transferMs: 8_000, hasRegion: false } as const
  await expectFoundIn(seed => runDepartures(seed, { knobs }), /found no value|It found \d+ of|loses no value/)
})

it('random departures find a primary that sends a backup no new end of a list', { tags: ['long'] }, async () => {
  const { shortened } = SentRecords.prototype
  plant(SentRecords.prototype, 'shortened', function (this: SentRecords, whole) {
    const part = shortened.call(this, whole)
    const entries = part.entries.map(entry =>
      entry.base === undefined ? entry : { ...entry, record: { ...entry.record, bytes: NO_BYTES } }
    )
    return { ...part, entries }
  })
  const knobs = { departure: 'crash', deploy: 'oldFirst', hasRegion: false } as const
  await expectFoundIn(seed => runDepartures(seed, { knobs }), /each push counts once/)
})

it('random departures find a new primary that gives up a member that leaves as soon as their link is down', {
  tags: ['long']
}, async () => {
  const { membersWithRecords } = Topology.prototype
  plant(Topology.prototype, 'membersWithRecords', function (this: Topology) {
    return membersWithRecords.call(this).filter(id => this.recordOf(id)?.status !== 'leaving' || this.isReachable(id))
  })
  const knobs = {
    departure: 'leave',
    deploy: 'none',
    leaveFault: 'cutAndLost',
    faultMs: 700,
    hasRegion: false
  } as const
  await expectFoundIn(seed => runDepartures(seed, { knobs }), /reads go forward/)
})
