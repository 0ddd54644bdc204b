/** `ready` and `leave` of an application with `thread: true`. The first member of a cluster plays its thread. */
import { expect, it, vi } from 'vitest'
import { MeshError } from '../../../lib/base/errors.ts'
import type { DiscoverySource } from '../../../lib/base/ports/discovery.ts'
import type { Thread } from '../../../lib/base/ports/thread.ts'
import type { ThreadAnswers, ThreadedMember } from '../../../lib/features/thread/threaded-member.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, mesh, newcomer, times, watch } from '../../support/scenario.ts'

const THREAD_ADDRESS = 'member-0:7700'

const keysMember = (t: Cluster) => mesh(t, 0) as LocalMember

function threadOf(t: Cluster): Thread<ThreadAnswers> {
  const member = keysMember(t)
  const answers: ThreadAnswers = {
    make: async () => member.id,
    join: async () => ({ health: member.health(), hasQuorum: member.hasQuorum }),
    ready: options => member.ready(structuredClone(options)),
    leave: time => member.leaveWithin(time),
    witnessAnswered: () => Promise.reject(new Error('This mesh has no witness.'))
  }
  let isStopped = false
  return {
    request: (name, options) =>
      (isStopped
        ? Promise.reject(new MeshError('ERR_MESH_UNAVAILABLE', 'The thread with the keys has ended'))
        : answers[name](options as never)) as never,
    ended: new Promise(() => {}),
    stop: async () => {
      isStopped = true
    },
    exitSync: () => member.processExits()
  }
}

async function application(t: Cluster, find: DiscoverySource['find'], thread = threadOf(t)): Promise<ThreadedMember> {
  const member = newcomer(t, { name: 'test', find }, { thread }) as ThreadedMember
  await t.until(member.start())
  await t.until(member.startThread(member.modules.settings))
  return member
}

it('says that the member has left, and does not blame the thread that has exited for that', async () => {
  const t = await formed(2, { seed: 1 })
  const member = await application(t, () => [THREAD_ADDRESS])
  // The application waits for this call after its thread has exited.
  const slow = member.cache('products', { ttl: '1h', loadTimeout: '2m' }).getOrSet('key', () => t.sleep('1m'))
  watch(t, slow)
  const leaving = watch(t, member.leave({ timeout: '20s' }))
  while (mesh(t, 0).state !== 'left') await t.run('1ms')
  expect(leaving.state).toBe('pending')
  expect(await errorOf(t, member.ready({ warm: 0.9 }))).toMatchObject({ code: 'ERR_MESH_LEFT' })
})

it('waits for an address that is silent, because its thread is not the mesh', async () => {
  const t = await formed(2, { seed: 2, seeds: [] })
  t.losePower(1)
  const member = await application(t, () => [THREAD_ADDRESS, 'member-1:7700'])
  expect((await errorOf(t, member.ready({ timeout: '1s' }))).message).toContain('an address that was named is silent')
  await t.until(member.ready())
})

it('passes a Temporal.Duration on to its thread, although that cannot be cloned', async () => {
  const t = await formed(2, { seed: 15 })
  const ready = vi.spyOn(keysMember(t), 'ready')
  const member = await application(t, () => [THREAD_ADDRESS])
  await t.until(member.ready({ warm: 0.9, timeout: Temporal.Duration.from({ seconds: 30 }) }))
  expect(ready).toHaveBeenCalledWith({ warm: 0.9, timeout: 30_000 })
})

it('leaves although its thread cannot exit, because its disk hangs', async () => {
  const t = await formed(2, { seed: 3 })
  const member = await application(t, () => [THREAD_ADDRESS], { ...threadOf(t), stop: () => new Promise(() => {}) })
  const leaving = watch(t, member.leave({ timeout: '1s' }))
  await t.run('5s')
  expect(leaving.state).toBe('fulfilled')
})

it.each([
  ['crashes', () => Promise.reject(new Error('The thread has ended'))],
  ['hangs', () => new Promise<never>(() => {})]
])('reports the records of a thread that %s while it leaves', async (_, leave) => {
  const t = await formed(2, { seed: 11 })
  vi.spyOn(keysMember(t), 'leaveWithin').mockImplementation(leave)
  const member = await application(t, () => [THREAD_ADDRESS])
  member.receive({ held: { partitions: 2, records: 3, bytes: 300 } })
  expect((await t.until(member.leave())).remaining).toEqual({ partitions: 2, records: 3 })
  expect(member.memberStats().warnings.at(-1)).toMatchObject({
    code: 'CACHEMESH_THREAD',
    message: expect.stringContaining('3 records')
  })
})

it('says why its thread has failed to leave, even if that has reported no records', async () => {
  const t = await formed(2, { seed: 14 })
  vi.spyOn(keysMember(t), 'leaveWithin').mockRejectedValue(new Error('out of memory'))
  const member = await application(t, () => [THREAD_ADDRESS])
  await t.until(member.leave())
  expect(member.memberStats().warnings).toMatchObject([{ message: expect.stringContaining('out of memory') }])
})

it('gives its thread the time that the values there need to move', async () => {
  const t = await formed(2, { seed: 9 })
  const leave = vi.spyOn(keysMember(t), 'leaveWithin')
  const member = await application(t, () => [THREAD_ADDRESS])
  member.receive({ held: { partitions: 1, records: 256, bytes: 256 * 1024 ** 2 } })
  await t.until(member.leave())
  expect(leave).toHaveBeenCalledWith({ deadlineMs: expect.closeTo(16_000), extraMs: 9_000 })
})

it('leaves its thread the whole deadline if only a newcomer can take the keys, even while a load is slow', {
  tags: ['long']
}, async () => {
  const t = await formed(2, { seed: 10, options: () => ({ transferRate: '1mb' }) })
  await t.until(mesh(t, 1).leave())
  const member = await application(t, () => [THREAD_ADDRESS])
  const cache = member.cache('products', { ttl: '1h', backups: 0 })
  await t.until(cache.setMany(times(400, i => [`key ${i}`, 'x'.repeat(20_000)])))
  t.restart(1)
  await t.run('1s')
  watch(
    t,
    cache.getOrSet('slow', () => t.sleep('1m'))
  )
  await t.until(member.leave({ timeout: '10s' }))
  expect(await t.until(mesh(t, 1).cache('products').size())).toBe(400)
})

it('is safe to stop after it has left, whatever its thread has told before', async () => {
  const t = await formed(1, { seed: 4 })
  await t.until(mesh(t, 0).cache('products', { ttl: '1h' }).set('lamp', 1))
  const member = await application(t, () => [THREAD_ADDRESS])
  expect(member.health().safeToStop.ok).toBe(false)
  await t.until(member.leave())
  expect(member.health().safeToStop.ok).toBe(true)
})

/** The thread reports its health for so many seconds. The application is live all the time. */
async function expectLive(t: Cluster, member: ThreadedMember, seconds: number): Promise<void> {
  for (let i = 0; i < seconds * 2; i++) {
    member.receive({ health: mesh(t, 0).health() })
    await t.run('500ms')
    expect(member.health().live.ok).toBe(true)
  }
}

it.each([
  ['waits for a thread that reports', 'pending', 10],
  ['gives up a thread that hangs', 'fulfilled', 0]
])('%s after the default deadline', async (_, state, reports) => {
  const t = await formed(2, { seed: 12 })
  vi.spyOn(keysMember(t), 'leaveWithin').mockReturnValue(new Promise(() => {}))
  const member = await application(t, () => [THREAD_ADDRESS])
  const leaving = watch(t, member.leave())
  for (let second = 0; second < 10; second++) {
    if (second < reports) member.receive({})
    await t.run('1s')
  }
  expect(leaving.state).toBe(state)
  await t.run('19s')
  expect(leaving.state).toBe('fulfilled')
})

it('waits for its thread to exit after a handover that has outlasted the default deadline', async () => {
  const t = await formed(2, { seed: 13 })
  const leave = keysMember(t).leaveWithin.bind(keysMember(t))
  vi.spyOn(keysMember(t), 'leaveWithin').mockImplementation(time => t.sleep('10s').then(() => leave(time)))
  const ended = vi.fn()
  const member = await application(t, () => [THREAD_ADDRESS], { ...threadOf(t), stop: () => t.sleep('2s').then(ended) })
  const leaving = watch(t, member.leave())
  while (leaving.state === 'pending') {
    member.receive({})
    await t.run('500ms')
  }
  expect(ended).toHaveBeenCalled()
})

it('is not live while its thread hangs', { tags: ['long'] }, async () => {
  const t = await formed(2, { seed: 5 })
  const member = await application(t, () => [THREAD_ADDRESS])
  await expectLive(t, member, 10)
  t.pause(0)
  await t.run('2s')
  expect(member.health().live.ok).toBe(true)
  for (const time of ['5s', '1h'] as const) {
    await t.run(time)
    expect(member.health().live.reasons).toEqual([expect.stringContaining('does not answer')])
  }
  t.resume(0)
  await expectLive(t, member, 1)
})

it('is not safe to stop while a thread hangs that has the only copy of a value', async () => {
  const t = await formed(1, { seed: 7 })
  await t.until(mesh(t, 0).cache('products', { ttl: '1h' }).set('lamp', 1))
  const member = await application(t, () => [THREAD_ADDRESS])
  t.pause(0)
  await t.run('10s')
  expect(member.health()).toMatchObject({ live: { ok: false }, safeToStop: { ok: false } })
})

it('is live while its thread reports, although the two have no link yet', async () => {
  const t = await formed(1, { seed: 6 })
  await expectLive(t, await application(t, () => []), 10)
})

it('does not take its thread that has crashed for another process that does not answer', async () => {
  const t = await formed(1, { seed: 8 })
  const named = [THREAD_ADDRESS]
  const member = await application(t, () => named)
  const warnings: string[] = []
  member.on('warning', ({ code, message }) => code === 'CACHEMESH_ALONE' && warnings.push(message))
  await t.run('5s')
  t.crash(0)
  // A longer run would skip the time, and the rounds of discovery with it.
  for (let i = 0; i < 9; i++) await t.run('10s')
  expect(warnings).toEqual([])
  named.push('other:7700')
  await t.run('20s')
  expect(warnings).toEqual([expect.stringContaining('names others. other:7700: ')])
})
