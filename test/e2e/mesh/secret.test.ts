/**
 * Only a process with the name and the secret of a mesh can join it.
 *
 * @module-tag long
 */
import { afterEach, beforeEach, expect, it } from 'vitest'
import type { Plan } from '../member.ts'
import { addressOf, allReady, type MemberProcess, Processes, until, viewsOf } from '../processes.ts'

const SECRET = 'b2xkIHNlY3JldCBvZiB0aGlzIHRlc3QsIG5vdCByYW5kb20='
const OTHER_SECRET = 'bmV3IHNlY3JldCBvZiB0aGlzIHRlc3QsIG5vdCByYW5kb20='

let processes: Processes

beforeEach(() => {
  processes = new Processes()
})

afterEach(() => processes.end())

it('a peer with another secret, without one, or of another mesh appears in no view, and sees only itself', async () => {
  const plans: readonly Plan[] = [
    { name: 'shop', secret: OTHER_SECRET },
    { name: 'shop' },
    { name: 'store', secret: SECRET }
  ]
  const members = await processes.mesh(2, { name: 'shop', secret: SECRET })
  const seed = await addressOf(members[0] as MemberProcess)
  // The outsiders know the address of a member, and the third member knows the addresses of the outsiders.
  const outsiders = await Promise.all(
    plans.map(plan => processes.member({ ...plan, localDir: defaultDir(), seeds: [seed] }))
  )
  const seeds = [seed, ...(await Promise.all(outsiders.map(addressOf)))]
  const third = await processes.member({ name: 'shop', secret: SECRET, seeds })
  await allReady([...members, third], 3)
  await until('the members have refused them several times', async () => {
    const stats = await Promise.all([...members, third].map(member => member.ask('stats')))
    return stats.reduce((sum, { authFailuresTotal }) => sum + authFailuresTotal, 0) > 3 * outsiders.length
  })
  const memberViews = (await viewsOf([...members, third])).flat()
  for (const [id, ...others] of await viewsOf(outsiders)) {
    expect(others).toEqual([])
    expect(memberViews).not.toContain(id)
  }
  for (const outsider of outsiders) await outsider.ask('ready', 1, 1_000)
})

/** The directory in which the default `local()` of these processes looks. */
function defaultDir(): string {
  return `${processes.dir}/cachemesh-${process.getuid?.() ?? 'user'}`
}
