/** Libraries that expect a Redis use a mesh of three processes, also while one of them is killed. */
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { RedisStore as SessionStore } from 'connect-redis'
import { Redis } from 'ioredis'
import { RedisStore as LimitStore } from 'rate-limit-redis'
import { createClient } from 'redis'
import { afterAll, expect, it } from 'vitest'
import { Processes } from '../processes.ts'

/** `redlock` has no types. */
interface Lock {
  unlock(): Promise<void>
}
const Redlock: new (clients: Redis[], options: object) => { lock(name: string, ttlMs: number): Promise<Lock> } =
  createRequire(import.meta.url)('redlock')

/** Each library uses the mesh so often before the crash, and after it. */
const ROUNDS = 50
/** So many that the killed process is the primary of some. */
const COUNTERS = 10

const processes = new Processes()
afterAll(() => processes.end())

it('counters, locks, sessions and rate limits go on without a mistake', async () => {
  const members = await processes.mesh(3, { name: 'clients' })
  const paths = members.map((_, i) => join(processes.dir, `${i}.sock`))
  await Promise.all(members.map((member, i) => member.ask('startServer', paths[i] as string)))
  const first = new Redis(paths[0] as string)
  const second = new Redis(paths[1] as string)
  const client = createClient({ socket: { path: paths[1] as string, tls: false } })
  await client.connect()

  const sessions = new SessionStore({ client })
  const limits = new LimitStore({ sendCommand: (...words: string[]) => client.sendCommand(words) as Promise<number> })
  limits.init({ windowMs: 3_600_000 } as never)
  const locks = [first, second].map(each => new Redlock([each], { retryCount: 1_000, retryDelay: 5 }))
  let holders = 0
  const uses: ((round: number) => Promise<void>)[] = [
    async round => expect(await first.incr(`visits ${round % COUNTERS}`)).toBe(Math.ceil(round / COUNTERS)),
    async round => {
      await client.hSet('cart', `item ${round}`, round)
      expect(Object.keys(await client.hGetAll('cart'))).toHaveLength(round)
    },
    async round => {
      const session = { cookie: { originalMaxAge: 3_600_000 }, round }
      await sessions.set('ada', session as never)
      expect(await sessions.get('ada')).toEqual(session)
    },
    async round => expect((await limits.increment('ada')).totalHits).toBe(round),
    ...locks.map(lock => async () => {
      const held = await lock.lock('report', 600_000)
      expect(++holders).toBe(1)
      await first.ping()
      holders--
      await held.unlock()
    })
  ]
  const useAll = (from: number): Promise<unknown> =>
    Promise.all(
      uses.map(async use => {
        for (let round = from; round < from + ROUNDS; round++) await use(round)
      })
    )
  await useAll(1)
  const going = useAll(ROUNDS + 1)
  await members[2]?.kill()
  await going
  for (const each of [first, second, client]) each.disconnect()
})
