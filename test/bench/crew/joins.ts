/**
 * Members that join a mesh in use. Either all other members stall at first, or a new member in a second zone is killed.
 * The results say what an application would miss: other members, or values.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { until } from '../../e2e/processes.ts'
import { Crew, type CrewMember, keysOf } from './crew.ts'

const PLAN = { name: 'joins', backups: 1, valueBytes: 100 } as const
const LEAVE_MS_MAX = 20_000
const KEYS = keysOf(500)
const CART = ['lamp', 'desk']

/** A mesh of three members with a value for each key. */
export async function three(): Promise<Crew> {
  const crew = await Crew.open(3, { ...PLAN, backups: 2 })
  await crew.fill(KEYS)
  return crew
}

export interface Joined {
  /** The new member saw no other member when `ready` resolved. */
  readonly alone: boolean
  /** Keys that were loaded again, although the mesh had a value. */
  readonly loadedAgain: readonly string[]
  /** A message about the cart that the new member changed, if items are missing in it. */
  readonly lostUpdates: readonly string[]
  /** Keys for which the new member got a wrong value or an error. */
  readonly failures: readonly string[]
}

/**
 * A new member joins, adds to an existing cart, reads all keys, and leaves. The others stall for the first `stallMs`.
 */
export async function joined(crew: Crew, cart: string, stallMs = 0): Promise<Joined> {
  const [holder] = crew.members as [CrewMember]
  await holder.ask('fillCarts', [cart], CART)
  const joiner = crew.start()
  try {
    const calls = crew.originCalls.length
    // The process answers when its code is loaded. So the others stall while it joins, and not while it starts.
    if (stallMs > 0) await joiner.ask('warnings')
    const joining = joiner.ask('join', crew.plan, cart, 'chair', KEYS)
    const [{ members, found }] = await Promise.all([joining, stallMs > 0 && stallAll(crew.members, stallMs)])
    await crew.waitForMembers(crew.members.length + 1)
    const [items] = await holder.ask('carts', [cart])
    const isWhole = items?.join() === [...CART, 'chair'].join()
    await joiner.ask('leave', LEAVE_MS_MAX)
    return {
      alone: members === 1,
      loadedAgain: crew.originCalls.slice(calls).map(({ key }) => key),
      lostUpdates: isWhole ? [] : [`${cart} has ${items?.join(', ') ?? 'nothing'}`],
      failures: [...found.wrong, ...found.failed]
    }
  } finally {
    await crew.remove(joiner)
  }
}

async function stallAll(members: readonly CrewMember[], ms: number): Promise<void> {
  for (const member of members) member.pause()
  await sleep(ms)
  for (const member of members) member.resume()
}

/** Two members join in a second zone, and the last one is killed. Returns the carts that are lost. */
export async function lastKilled(count: number): Promise<readonly string[]> {
  const crew = await Crew.open(2, { ...PLAN, zone: 'west' })
  try {
    const carts = keysOf(count)
    await crew.members[0]?.ask('fillCarts', carts, CART)
    await crew.untilInSync()
    for (let i = 0; i < 2; i++) {
      await crew.add({ zone: 'east' })
      await crew.untilInSync()
    }
    await until('each cart has exactly one backup', async () => {
      return (await crew.states()).reduce((sum, { records }) => sum + records, 0) === 2 * count
    })
    await crew.remove(crew.members.at(-1) as CrewMember)
    await crew.untilInSync()
    const found = await crew.members[0]?.ask('carts', carts)
    return carts.filter((_, i) => found?.[i]?.join() !== CART.join())
  } finally {
    await crew.end()
  }
}
