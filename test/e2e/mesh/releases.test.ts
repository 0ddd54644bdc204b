/**
 * Real processes of two releases, which replace each other one by one.
 *
 * @module-tag long
 */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { buildRelease, lastRelease } from '../../conformance/releases/last-release.ts'
import { makeNextRelease } from '../../conformance/releases/next-release.ts'
import type { Plan } from '../member.ts'
import { allReady, type MemberProcess, PROGRAMS, Processes, until, viewsOf } from '../processes.ts'

const SIZE = 4
const KEYS = Array.from({ length: 2_000 }, (_, i) => `key-${i}`)
/** Each process reads them all the time. */
const POPULAR = KEYS.slice(0, 20)
const ENTRIES = KEYS.map(key => [key, `value of ${key}`] as const)

let processes: Processes
let plan: Plan & { readonly persist: string }

beforeEach(() => {
  processes = new Processes()
  plan = { name: 'shop', requestTimeout: '60s', persist: join(processes.dir, 'files') }
})

afterEach(() => processes.end())

it('a deploy of the next release loses no value and fails no read, and neither does the way back', async () => {
  const next = makeNextRelease(processes.dir)
  const members = await busyMesh(PROGRAMS)
  await deploy(members, next, async count => {
    const additions = await additionsOf(members[0] as MemberProcess)
    expect(additions).toEqual([...Array(SIZE - count).fill('1.0'), ...Array(count - 1).fill('1.1 hello')])
  })
  await expectRuleToWaitForOldMembers(members)
  await deploy(members, PROGRAMS)
  await expectNoFailedRead(members)
})

it('the present code replaces the last release in the same way', async ({ skip }) => {
  const commit = lastRelease()
  if (commit === undefined) return skip('there is no release yet')
  const last = await buildRelease(commit)
  const members = await busyMesh(last)
  await deploy(members, PROGRAMS)
  await deploy(members, last)
  await expectNoFailedRead(members)
})

it('after a stop of all processes, the next release reads the files, and this one sets its files aside', async () => {
  const setAside = () => readdirSync(plan.persist, { recursive: true, encoding: 'utf8' }).filter(isSetAside)
  const restarted = async (old: readonly MemberProcess[], programs: string): Promise<MemberProcess[]> => {
    for (const member of old) {
      await member.ask('leave')
      await member.kill()
    }
    const members = Array.from({ length: 2 }, () => processes.start({}, programs))
    await Promise.all(members.map(member => member.ask('create', plan)))
    await allReady(members, members.length)
    return members
  }

  const first = await restarted([], PROGRAMS)
  await fill(first[0] as MemberProcess)
  const next = await restarted(first, makeNextRelease(processes.dir))
  await expectAllValues(next[0] as MemberProcess)
  expect(setAside()).toEqual([])

  const [back] = (await restarted(next, PROGRAMS)) as [MemberProcess, MemberProcess]
  expect(setAside()).toHaveLength(2)
  expect(await back.ask('read', { how: 'get', cache: 'plain', keys: POPULAR, times: 1 })).toEqual({
    '{}': POPULAR.length
  })
  await fill(back)
  await expectAllValues(back)
})

function isSetAside(file: string): boolean {
  return file.endsWith('.set-aside')
}

/** Stores all values, when all members have their whole weight. */
async function fill(member: MemberProcess): Promise<void> {
  await until('the mesh has formed', async () => (await member.ask('members')).every(({ weight }) => weight === 1))
  await member.ask('setMany', ENTRIES)
}

async function busyMesh(programs: string): Promise<MemberProcess[]> {
  const members = Array.from({ length: SIZE }, () => processes.start({}, programs))
  await Promise.all(members.map(member => member.ask('create', plan)))
  await allReady(members, SIZE)
  await fill(members[0] as MemberProcess)
  await members[0]?.ask('read', { how: 'get', keys: POPULAR, times: 1 })
  await Promise.all(members.map(member => member.ask('startReading', POPULAR)))
  return members
}

/** Replaces the members one by one. `replaced` gets their number after each step. */
async function deploy(
  members: MemberProcess[],
  programs: string,
  replaced?: (count: number) => Promise<void>
): Promise<void> {
  const loadsBefore = processes.loads.length
  for (const place of members.keys()) {
    const next = processes.start({}, programs)
    await next.ask('create', plan)
    await next.ask('startReading', POPULAR)
    const old = members.splice(place, 1, next)[0] as MemberProcess
    await expectNoFailedRead([old])
    await old.ask('leave')
    await old.kill()
    await untilOnly(members)
    await expectDeletesToArrive(members)
    await replaced?.(place + 1)
  }
  await expectAllValues(members[0] as MemberProcess)
  // This is 0 unless the machine is overloaded. So it is only printed, and `scenario/rebalancing/planned-changes.test.ts` asserts it.
  console.log(`${processes.loads.length - loadsBefore} calls of the origin during the deploy`)
}

async function untilOnly(members: readonly MemberProcess[]): Promise<void> {
  await until('all views are complete', async () =>
    (await viewsOf(members)).every(view => view.length === members.length)
  )
}

/** The new field and the reply to the new message, as a member of the next release gets them from each other member. */
async function additionsOf(member: MemberProcess): Promise<string[]> {
  let reports: readonly { release?: string; words?: string }[] = []
  // A busy member may answer too late.
  await until('all members report', async () => {
    reports = (await member.ask('reports')) as typeof reports
    return reports.length === SIZE
  })
  return reports
    .slice(1)
    .map(({ release, words = '' }) => `${release} ${words}`.trim())
    .sort()
}

/** An old member without keys changes nothing but the rule of placement, and only while it is there. */
async function expectRuleToWaitForOldMembers(members: readonly MemberProcess[]): Promise<void> {
  const byNewRule = await agreedPrimaries(members)
  const old = await processes.member({ name: plan.name, requestTimeout: plan.requestTimeout, weight: 0 })
  await untilOnly([old, ...members])
  expect(await agreedPrimaries([old, ...members])).not.toEqual(byNewRule)
  await expectAllValues(old)
  await old.ask('leave')
  await untilOnly(members)
  expect(await agreedPrimaries(members)).toEqual(byNewRule)
}

async function agreedPrimaries(members: readonly MemberProcess[]): Promise<readonly string[]> {
  let lists: string[][] = []
  await until('all members name the same primaries', async () => {
    lists = await Promise.all(members.map(member => member.ask('primaries', POPULAR)))
    return new Set(lists.map(String)).size === 1
  })
  return lists[0] as string[]
}

async function expectNoFailedRead(members: readonly MemberProcess[]): Promise<void> {
  for (const member of members) expect(await member.ask('stopReading')).toMatchObject({ failures: [] })
}

/** A read waits only a short time for a partition that moves. The cache has no loader, so a lost value never comes back. */
async function expectAllValues(member: MemberProcess): Promise<void> {
  const all = JSON.stringify({ value: ENTRIES.map(([, value]) => value) })
  await until(
    'all values are there',
    async () => all in (await member.ask('read', { how: 'getMany', cache: 'plain', keys: KEYS, times: 1 }))
  )
}

/** All processes read a value of each one, and see its delete. */
async function expectDeletesToArrive(members: readonly MemberProcess[]): Promise<void> {
  const readByAll = (key: string) =>
    Promise.all(members.map(member => member.ask('read', { how: 'get', cache: 'plain', keys: [key], times: 1 })))
  for (const [place, member] of members.entries()) {
    const key = `own-${place}`
    await member.ask('set', key, 'value')
    expect(await readByAll(key)).toEqual(Array(SIZE).fill({ '{"value":"value"}': 1 }))
    await member.ask('delete', key)
    expect(await readByAll(key)).toEqual(Array(SIZE).fill({ '{}': 1 }))
  }
}
