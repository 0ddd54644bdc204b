import { expect, test, vi } from 'vitest'
import { EMPTY_LOG, isRelease, NOTHING_PURGED, type Part } from '../../../lib/replication/state/entries.ts'
import { Partition } from '../../../lib/replication/state/partition.ts'
import { ModelLog } from '../../property/partition-model.ts'

const EPOCH = { stamp: 1, member: 'a', apartFrom: 1 }

/** Each new record has a later version. */
function emptyLog(backups = 1): ModelLog {
  let nowMs = 0
  return new ModelLog(
    { members: 2, backups, acks: 1 },
    () => ++nowMs,
    () => {}
  )
}

function partitionAt(self: string, log: ModelLog, replicas = ['a', 'b'], follow = () => {}): Partition {
  return new Partition(0, {
    self,
    store: log,
    log,
    replicasOf: () => replicas,
    nextReplicasOf: () => [],
    requestState: () => {},
    fetch: () => {},
    follow,
    progressed: () => {},
    confirmed: () => {},
    transitioned: () => {}
  })
}

/** The primary `a` and its backup `b`. */
function primary(log: ModelLog): Partition {
  const partition = partitionAt('a', log)
  partition.take(EPOCH, [])
  return partition
}

test('a follower refuses a part of an older epoch, and applies none of it', () => {
  const log = emptyLog()
  const deposed = primary(log)
  deposed.changed(log.put(log.recordOf('k', ['w']), []))
  const part = deposed.progressTracker.partFor('b', 9) as Part
  expect(partitionAt('b', emptyLog()).followed(part)).toBe('held')

  const fencedLog = emptyLog()
  const fenced = partitionAt('b', fencedLog)
  fenced.promise({ stamp: EPOCH.stamp + 1, member: 'c' })
  expect(fenced.followed(part)).toBe('refused')
  expect(fencedLog.records.size).toBe(0)
})

test('a primary resigns when a follower refuses a part of its current epoch', () => {
  const log = emptyLog()
  const partition = primary(log)
  partition.changed(log.put(log.recordOf('k', ['w']), []))
  const part = partition.progressTracker.partFor('b', 9) as Part
  partition.progressTracker.received('b', { ...part, epoch: { ...EPOCH, stamp: EPOCH.stamp - 1 } }, 'refused')
  expect(partition.role).not.toBe('follower')
  partition.progressTracker.received('b', part, 'refused')
  expect(partition.role).toBe('follower')
})

/** The follower `b`, whose log ends at position 1. */
function successor(): Partition {
  const log = emptyLog()
  const previous = primary(log)
  previous.changed(log.put(log.recordOf('k1', ['w']), []))
  const partition = partitionAt('b', emptyLog())
  partition.followed(previous.progressTracker.partFor('b', 9) as Part)
  return partition
}

const NEXT_EPOCH = { stamp: 5, member: 'b', apartFrom: 5 }
const LATER_EPOCH = { stamp: 9, member: 'c' }

test.each<[string, boolean, (partition: Partition) => void]>([
  ['has the end of the log', true, partition => partition.inherit(EPOCH, 1)],
  ['lacks the last change', false, partition => partition.inherit(EPOCH, 2)],
  ['has followed another epoch', false, partition => partition.inherit({ stamp: 2, member: 'a' }, 1)]
])('if a successor %s, it is current: %s', (_, isCurrent, notify) => {
  const [early, late] = [successor(), successor()]
  notify(early)
  for (const partition of [early, late]) partition.take(NEXT_EPOCH, ['a', 'c'])
  notify(late)
  expect([early.isCurrent, late.isCurrent]).toEqual([isCurrent, isCurrent])
})

test('a successor stops answering when it promises the epoch of another member', () => {
  const partition = successor()
  partition.inherit(EPOCH, 1)
  partition.take(NEXT_EPOCH, ['a', 'c'])
  partition.promise(LATER_EPOCH)
  expect(partition.isCurrent).toBe(false)
})

test('a backup that takes over no longer counts as in sync', () => {
  const partition = successor()
  expect(partition.isAwaitedBackup()).toBe(true)
  partition.take(NEXT_EPOCH, ['a', 'c'])
  expect([partition.isInSync, partition.isAwaitedBackup(), partition.isCurrent]).toEqual([false, false, false])
})

/** The previous primary `a`, which has handed the partition to its in-sync backup. */
function predecessor(): Partition {
  const log = emptyLog()
  const partition = primary(log)
  partition.changed(log.put(log.recordOf('k1', ['w']), []))
  partition.progressTracker.received('b', partition.progressTracker.partFor('b', 9) as Part, 'held')
  partition.handOver('b')
  return partition
}

test.each<[string, boolean, (partition: Partition) => void]>([
  ['has seen no later epoch', true, () => {}],
  ['gets the partition back', true, partition => partition.take({ ...NEXT_EPOCH, member: 'a' }, ['b'])],
  ['has promised a later epoch', false, partition => partition.promise(NEXT_EPOCH)],
  ['has stalled', false, partition => partition.stallEnded()],
  ['has dropped its copy', false, partition => partition.dropped()]
])('if a previous primary %s, it is current: %s', (_, isCurrent, happen) => {
  const partition = predecessor()
  happen(partition)
  partition.checkInvariants()
  expect(partition.isCurrent).toBe(isCurrent)
})

test('a backup is complete, even if the last records expire before they are sent', () => {
  const log = emptyLog()
  const partition = primary(log)
  for (const key of ['k1', 'k2']) partition.changed(log.put(log.recordOf(key, ['w']), []))

  const first = partition.progressTracker.partFor('b', 1) as Part
  expect([first.entries.map(({ record }) => record.key), first.isComplete]).toEqual([['k1'], false])
  log.records.delete('k2')
  partition.progressTracker.received('b', first, 'held')
  expect(partition.progressTracker.isInSyncAt('b')).toBe(false)

  const last = partition.progressTracker.partFor('b', 1) as Part
  expect([last.entries, last.isComplete]).toEqual([[], true])
  partition.progressTracker.received('b', last, 'held')
  expect([partition.progressTracker.isInSyncAt('b'), partition.progressTracker.partFor('b', 1)]).toEqual([
    true,
    undefined
  ])
})

test('a new table gives the stream of a backup work only if the backup lacks something', () => {
  const log = emptyLog()
  const follow = vi.fn()
  const partition = partitionAt('a', log, ['a', 'b'], follow)
  partition.take(EPOCH, [])
  partition.changed(log.put(log.recordOf('k', ['w']), []))
  follow.mockClear()
  partition.othersChanged([])
  expect(follow).toHaveBeenCalledOnce()

  partition.progressTracker.received('b', partition.progressTracker.partFor('b', 9) as Part, 'held')
  partition.othersChanged([])
  expect(follow).toHaveBeenCalledOnce()
})

test('a backup gets the ids of the writes behind its last complete part only', () => {
  const log = emptyLog()
  const partition = primary(log)
  const read = vi.spyOn(log, 'read')
  for (const key of ['k1', 'k2']) partition.changed(log.put(log.recordOf(key, ['w']), []))
  for (let parts = 0; parts < 2; parts++) partition.progressTracker.partFor('b', 1)
  partition.changed(log.put(log.recordOf('k3', ['w']), []))
  partition.progressTracker.partFor('b', 1)
  expect(read.mock.calls.map(([, { after }]) => after)).toEqual([0, 0, 2])
})

test('a second backup that becomes the first one says what it lacks, until it has all of it', () => {
  const backup = partitionAt('b', emptyLog(), ['a', 'c', 'b'])
  const history = [{ ...EPOCH, from: 0, lacksBelow: 0 }]
  const part = { partition: 0, epoch: EPOCH, digests: undefined, evicted: [], entries: [], awaitedRank: 1, stamp: 1 }
  const rest = { ...part, start: undefined, purged: undefined }
  const depthAfter = (change: Partial<Part>): number => {
    backup.followed({ ...rest, position: 12, isComplete: true, ...change })
    return backup.log.state().depth
  }
  expect(depthAfter({ start: { fork: 0, depth: 2, history } })).toBe(2)
  expect(depthAfter({ start: { fork: 12, depth: 1, history }, position: 7, isComplete: false })).toBe(2)
  expect(depthAfter({})).toBe(1)
})

test.each([
  ['begins with that log', false],
  ['merges that log', true]
])('a primary keeps its record if another log has got an older one since their fork, and it %s', (_, isLate) => {
  const log = emptyLog()
  const partition = primary(log)
  const older = log.recordOf('k', ['older'])
  const newer = log.recordOf('k', ['newer'])
  partition.changed(log.put(newer, []))
  const history = [...partition.log.history, { stamp: 5, member: 'b', apartFrom: 0, from: 1, lacksBelow: 0 }]
  partition.take({ ...EPOCH, stamp: 9 }, ['b'])
  if (isLate) partition.logRecovery.choose()

  partition.logRecovery.handleState('b', { ...EMPTY_LOG, depth: 1, history, upTo: 2, last: 2, stamp: newer.stamp })
  const entries = [{ position: 2, record: older, writes: [] }]
  partition.logRecovery.fetched('b', { entries, isComplete: true, purged: NOTHING_PURGED, digests: undefined })
  expect(log.records.get('k')?.record).toBe(newer)
  expect(partition.progressTracker.partFor('b', 9)?.entries.map(({ record }) => record)).toEqual([newer])
})

test('a primary keeps the later value without backups of the log that it begins with, if it has led last', () => {
  const log = emptyLog(0)
  const partition = partitionAt('a', log)
  partition.promise({ stamp: 5, member: 'd' })
  partition.take({ ...EPOCH, stamp: 6 }, [])
  const earlier = log.recordOf('k', ['earlier'])
  const later = log.recordOf('k', ['later'])
  partition.changed(log.put(earlier, []))

  // The other side of a split has an earlier epoch than `d`, and the longer log.
  const history = [{ stamp: 2, member: 'b', apartFrom: 0, from: 0, lacksBelow: 0 }]
  partition.take({ ...EPOCH, stamp: 9 }, ['b'])
  partition.logRecovery.handleState('b', { ...EMPTY_LOG, history, upTo: 2, last: 2, stamp: later.stamp })
  const entries = [{ position: 2, record: later, writes: [] }]
  partition.logRecovery.fetched('b', { entries, isComplete: true, purged: NOTHING_PURGED, digests: undefined })
  expect(log.records.get('k')?.record).toBe(later)
})

test.each([
  [false, undefined],
  [true, []]
])('a backup gets digests after a clear only if the tombstone has expired before (%s)', (isLate, digests) => {
  const log = emptyLog()
  const partition = primary(log)
  partition.changed(log.put(log.recordOf('k', ['w']), []))
  partition.progressTracker.received('b', partition.progressTracker.partFor('b', 9) as Part, 'held')
  log.records.delete('k')
  partition.cleared(1, { backups: 1, namespace: '', stamp: 1 }, isLate)
  expect(partition.progressTracker.partFor('b', 9)).toMatchObject({ digests })
})

test('a member without a rank is released if its empty log still knows of purges', () => {
  const partition = primary(emptyLog())
  partition.progressTracker.heldBy('c')
  const purged = { ...NOTHING_PURGED, position: 1, stamp: 1 }
  partition.logRecovery.handleState('c', { ...EMPTY_LOG, history: partition.log.history, upTo: 1, purged })
  partition.logRecovery.fetched('c', { entries: [], isComplete: true, purged, digests: undefined })
  expect(isRelease(partition.progressTracker.partFor('c', 9) ?? { start: undefined })).toBe(true)
})

test('a backup that has given its copy up gets no more parts', () => {
  const log = emptyLog()
  const backup = primary(emptyLog())
  const partition = primary(log)
  const write = (key: string): Part | undefined => {
    partition.changed(log.put(log.recordOf(key, ['w']), []))
    const part = partition.progressTracker.partFor('b', 9)
    if (part !== undefined) partition.progressTracker.received('b', part, backup.followed(part))
    return part
  }
  backup.resign()
  write('k1')
  backup.dropped()
  write('k2')
  expect([partition.progressTracker.ackedPositionOf('b'), write('k3')]).toEqual(['full', undefined])
})

test('files that end without a partition leave no purge that would remove the records of others', () => {
  const partition = partitionAt('a', emptyLog())
  partition.cleared(3, { backups: 1, namespace: 'n', stamp: 9 }, false)
  partition.restored(EMPTY_LOG)
  partition.take(EPOCH, [])
  expect(partition.log.state().purged).toEqual(NOTHING_PURGED)
})

test.each([
  ['gets them back from the primary in between, although a later record was purged', false, ['kept']],
  ['does not get them back after another purge, which may be of the same key', true, []]
])('a primary that drops its records without backups %s', (_, hasLostMore, keys) => {
  const log = emptyLog()
  const partition = primary(log)
  const kept = log.put({ ...log.recordOf('kept', ['w']), backups: 0 }, [])
  const evicted = log.recordOf('evicted', ['w'])
  partition.evicted(evicted)
  const between = { stamp: 5, member: 'b', apartFrom: 0 }
  partition.promise(between)
  partition.take({ ...EPOCH, stamp: 9 }, ['b'])
  partition.logRecovery.choose()
  expect(log.records.size).toBe(0)
  if (hasLostMore) partition.evicted(log.recordOf('kept', ['later']))

  partition.logRecovery.handleState('b', {
    ...EMPTY_LOG,
    history: [{ ...between, from: 0, lacksBelow: 0 }],
    upTo: 2,
    last: 2
  })
  const entries = [kept, evicted].map((record, i) => ({ position: i + 1, record, writes: [] }))
  partition.logRecovery.fetched('b', { entries, isComplete: true, purged: NOTHING_PURGED, digests: undefined })
  expect([...log.records.keys()]).toEqual(keys)
})

test('a previous primary begins anew as a backup if it has evicted a record since it told its state', () => {
  const log = emptyLog()
  const partition = primary(log)
  const record = log.put(log.recordOf('k', ['w']), [])
  const epoch = { stamp: 5, member: 'b', apartFrom: 0 }
  partition.promise(epoch)
  log.records.delete('k')
  partition.evicted(record)

  const start = { fork: 1, depth: 1, history: [...partition.log.history, { ...epoch, from: 1, lacksBelow: 0 }] }
  const nothing = { digests: undefined, evicted: [], entries: [], purged: undefined }
  const part = { partition: 0, epoch, start, ...nothing, position: 1, isComplete: true, awaitedRank: 1, stamp: 1 }
  expect([partition.followed(part), partition.log.upTo]).toEqual(['behind', 0])
})

test('a half copy that takes over goes on behind the purges of its primary, so they do not count in the next split', () => {
  const log = emptyLog()
  const partition = partitionAt('a', log)
  const epoch = { stamp: 2, member: 'c', apartFrom: 0 }
  const start = { fork: 0, depth: 1, history: [{ ...epoch, from: 0, lacksBelow: 0 }] }
  const entries = [{ position: 1, record: log.recordOf('k', ['w']), writes: [] }]
  const part = {
    partition: 0,
    epoch,
    start,
    digests: undefined,
    evicted: [],
    entries,
    position: 1,
    awaitedRank: 1,
    stamp: 1
  }
  partition.followed({ ...part, isComplete: false, purged: { ...NOTHING_PURGED, position: 50, stamp: 2 } })
  partition.take({ ...EPOCH, stamp: 9 }, [])
  expect(partition.progressTracker.partFor('b', 9)).toMatchObject({ position: 50, purged: { position: 50 } })
})

test('a backup gets digests if the primary begins with a log that has purged a record behind its end', () => {
  const partition = partitionAt('a', emptyLog())
  const history = [{ stamp: 2, member: 'c', apartFrom: 0, from: 0, lacksBelow: 0 }]
  const purged = { ...NOTHING_PURGED, position: 3, stamp: 2 }
  partition.take({ ...EPOCH, stamp: 9 }, ['b', 'c'])
  partition.logRecovery.handleState('b', { ...EMPTY_LOG, depth: 1, history, upTo: 2, last: 2 })
  partition.logRecovery.handleState('c', { ...EMPTY_LOG, history, upTo: 2, last: 1, purged })
  const entries = [{ position: 1, record: emptyLog().recordOf('kept', ['w']), writes: [] }]
  partition.logRecovery.fetched('c', { entries, isComplete: true, purged, digests: undefined })
  expect(partition.progressTracker.partFor('b', 9)?.digests).toHaveLength(1)
})

test('a backup that still catches up counts an expired record only when a complete part has reached it', () => {
  const backup = partitionAt('b', emptyLog())
  const start = { fork: 0, depth: 1, history: [{ ...EPOCH, from: 0, lacksBelow: 0 }] }
  const part = {
    partition: 0,
    epoch: EPOCH,
    digests: undefined,
    evicted: [],
    entries: [],
    awaitedRank: 1,
    stamp: 1,
    purged: undefined
  }
  backup.followed({ ...part, start, position: 5, isComplete: true })
  backup.followed({ ...part, start: undefined, position: 9, isComplete: false })
  for (const position of [5, 9]) backup.recordPurged(position, { backups: 1, namespace: 'n', stamp: position })
  expect(backup.log.state().purged.caches).toEqual([{ namespace: 'n', stamp: 5, position: 5 }])
  backup.followed({ ...part, start: undefined, position: 9, isComplete: true })
  expect(backup.log.state().purged.caches).toEqual([{ namespace: 'n', stamp: 9, position: 9 }])
})

test('the purges of a half copy do not remove a record that its primary brings later', () => {
  const log = emptyLog()
  const partition = primary(log)
  const record = emptyLog().recordOf('kept', ['w'])
  const history = [{ stamp: 0.5, member: 'c', apartFrom: 0, from: 0, lacksBelow: 0 }]
  const purged = {
    position: 3,
    stamp: 0,
    backups: 1,
    caches: [{ namespace: record.namespace, stamp: record.stamp + 1, position: 3 }]
  }
  partition.othersChanged(['b', 'c'])
  partition.logRecovery.handleState('b', { ...EMPTY_LOG, depth: 1, history, purged })
  partition.logRecovery.fetched('b', { entries: [], isComplete: true, purged, digests: [] })
  partition.logRecovery.handleState('c', { ...EMPTY_LOG, history, upTo: 3, last: 1, purged })
  partition.logRecovery.fetched('c', {
    entries: [{ position: 1, record, writes: [] }],
    isComplete: false,
    purged,
    digests: undefined
  })
  expect([...log.records.keys()]).toEqual(['kept'])
})
