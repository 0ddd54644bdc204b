/**
 * A process is suspended just after it has written a key of its own. The others go on with the key, and then it wakes.
 * `test/scenario/replication/late-writes.test.ts` runs this scenario in many variants. Here it has real event loops and
 * real sockets.
 */
import { afterEach, beforeEach, expect, it } from 'vitest'
import { placed } from '../../support/placed.ts'
import { allReady, type MemberProcess, Processes, until, viewsOf } from '../processes.ts'

/** The calls wait for their answer, however busy the machine is. */
const PLAN = { name: 'shop', requestTimeout: '60s' } as const
const CARTS = Array.from({ length: 100 }, (_, i) => `cart ${i}`)

let processes: Processes

beforeEach(() => {
  processes = new Processes()
})

afterEach(() => processes.end())

it('a process that wakes with a late write replaces nothing that others wrote', { tags: ['long'] }, async () => {
  const members = (await processes.mesh(3, PLAN)) as [MemberProcess, MemberProcess, MemberProcess]
  const [sleeper, ...others] = members
  const seen = await sleeper.ask('members')
  const primaries = placed(PLAN.name, seen, 'plain', CARTS)
  const cart = CARTS[primaries.indexOf(seen.find(({ self }) => self)?.id as string)] as string
  await others[0].ask('append', cart, 'lamp')

  await sleeper.ask('appendAndStop', cart, 'late')
  await until('the others declare the sleeper dead', async () => {
    return (await viewsOf(others)).every(view => view.length === 2)
  })
  await others[0].ask('append', cart, 'nail')
  await others[1].ask('append', cart, 'bolt')
  sleeper.resume()
  await allReady(members, 3)
  await sleeper.ask('lateAppend')

  const read = { how: 'get', cache: 'plain', keys: [cart], times: 1 } as const
  const all = { [JSON.stringify({ value: ['lamp', 'nail', 'bolt', 'late'] })]: 1 }
  expect(await Promise.all(members.map(member => member.ask('read', read)))).toEqual([all, all, all])
})
