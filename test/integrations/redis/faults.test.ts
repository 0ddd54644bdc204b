/** The replies of the server while members fail. The clients talk to a simulated mesh, without sockets. */
import { describe, expect, it } from 'vitest'
import { ClientSession } from '../../../lib/integrations/redis/execute.ts'
import { NO_LIST, OK, Refusal, refusalOf } from '../../../lib/integrations/redis/replies.ts'
import { type Databases, SERVER_CACHE } from '../../../lib/integrations/redis/session.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const PAIRS = times(30, i => `k${i} ${i}`).join(' ')

/** Returns a function that connects a client to the server of this member. */
function serverAt(t: Cluster, member: number, options?: { backupAcks: number }) {
  const cache = mesh(t, member).cache('products', { ...SERVER_CACHE, ...options })
  const waiters = { hint: () => {} }
  const databases = { count: 1, at: () => cache, clients: new Set(), waiters } as unknown as Databases
  return () => {
    const session = new ClientSession(
      databases,
      'client',
      () => {},
      () => {}
    )
    databases.clients.add(session)
    const begin = (line: string) =>
      Promise.resolve(session.execute(line.split(' ').map(word => Buffer.from(word)))).catch(refusalOf)
    return Object.assign((line: string) => t.until(begin(line)), { begin })
  }
}

async function serverOfThree(seed: number, options?: { backupAcks: number }) {
  const t = await formed(3, { seed })
  return { t, connect: serverAt(t, 0, options) }
}

describe('WAIT, with `backupAcks: 0`,', () => {
  it('counts a backup only when it has the writes', async () => {
    const { t, connect } = await serverOfThree(1, { backupAcks: 0 })
    const send = connect()
    t.cut([1], [2])
    await send(`MSET ${PAIRS}`)
    expect(await send('WAIT 1 100')).toBe(0)
    t.heal()
    expect(await send('WAIT 1 10000')).toBe(1)
  })

  it('counts no backup in a mesh of one, however often it is asked', async () => {
    const send = serverAt(await formed(1, { seed: 3 }), 0)()
    await send('SET k 1')
    expect([await send('WAIT 1 0'), await send('WAIT 1 0')]).toEqual([0, 0])
  })

  it('tells each client once that a crash may have lost its writes', async () => {
    const { t, connect } = await serverOfThree(2, { backupAcks: 0 })
    const writer = connect()
    const other = connect()
    t.cut([1], [2])
    await writer(`MSET ${PAIRS}`)
    t.crash(1)
    await t.run('5s')
    expect(await writer('DBSIZE')).toBeLessThan(30)
    expect([await other('WAIT 1 0'), await writer('WAIT 1 0')]).toEqual([0, 0])
    await writer(`MSET ${PAIRS}`)
    expect([await writer('WAIT 1 0'), await connect()('WAIT 1 0')]).toEqual([1, 1])
  })
})

describe('RENAME', () => {
  it('gives the value to one of two clients', async () => {
    const { t, connect } = await serverOfThree(4)
    const here = connect()
    const there = serverAt(t, 1)()
    await here('SET job 1')
    const replies = await t.until(Promise.all([here.begin('RENAME job a'), there.begin('RENAME job b')]))
    expect(replies.filter(reply => reply === OK)).toHaveLength(1)
    expect(await here('EXISTS job a b')).toBe(1)
  })

  it('takes each count of a busy counter once', async () => {
    const { t, connect } = await serverOfThree(5)
    const drain = connect()
    const count = serverAt(t, 2)()
    const [key] = keysHeldBy(t, 1, 1)
    for (let i = 0; i < 100; i++) void t.sleep(3 * i).then(() => count.begin(`INCR ${key}`))
    let sum = 0
    for (let round = 0; round < 20; round++) {
      await t.run(20)
      if ((await drain(`RENAME ${key} taken`)) === OK) sum += Number(await drain('GETDEL taken'))
    }
    expect(sum).toBe(100)
  })

  it('keeps the old name if the primary of the new one does not answer', async () => {
    const t = await formed(3, { seed: 9, options: () => ({ requestTimeout: '1s' }) })
    const send = serverAt(t, 0)()
    const [source] = keysHeldBy(t, 1, 0, 1)
    const [target] = keysHeldBy(t, 1, 2)
    await send(`SET ${source} 1`)
    t.losePower(2)
    expect(await send(`RENAME ${source} ${target}`)).toBeInstanceOf(Refusal)
    expect(await send(`EXISTS ${source}`)).toBe(1)
  })

  it('with NX loses no item, whenever others write both keys', { tags: ['long'] }, async () => {
    const { t, connect } = await serverOfThree(10)
    const send = connect()
    const other = serverAt(t, 2)()
    const [source, target] = keysHeldBy(t, 2, 1)
    for (let ms = 0; ms < 5; ms += 0.1) {
      await send(`DEL ${source} ${target}`)
      await send(`RPUSH ${source} a b`)
      const pushes = [source, target].map(key => t.sleep(ms).then(() => other.begin(`RPUSH ${key} c`)))
      await t.until(Promise.all([send.begin(`RENAMENX ${source} ${target}`), ...pushes]))
      expect(Number(await send(`LLEN ${source}`)) + Number(await send(`LLEN ${target}`))).toBeGreaterThanOrEqual(4)
    }
  })

  it('keeps the old name if the new one is refused, or another client takes it first', async () => {
    const { t, connect } = await serverOfThree(6)
    const one = connect()
    const other = connect()
    await one('MSET a 1 b 2')
    expect(await one(`RENAME a ${'x'.repeat(9_000)}`)).toBeInstanceOf(Refusal)
    const replies = await t.until(Promise.all([one.begin('RENAMENX a c'), other.begin('RENAMENX b c')]))
    expect([replies.sort(), await one('EXISTS a b c')]).toEqual([[0, 1], 2])
  })
})

it('SMOVE goes on if the backup of its source is late', async () => {
  const t = await formed(3, { seed: 7, options: () => ({ requestTimeout: '1s' }) })
  const send = serverAt(t, 0, { backupAcks: 1 })()
  const [source] = keysHeldBy(t, 1, 1, 2)
  const [target] = keysHeldBy(t, 1, 0, 1)
  await send(`SADD ${source} ada bob`)
  t.pause(2)
  await send(`SMOVE ${source} ${target} ada`)
  expect(await send(`SISMEMBER ${target} ada`)).toBe(1)
})

it('a batch does not run after its WATCH has failed', async () => {
  const t = await formed(3, { seed: 8, options: () => ({ minMembers: 2 }) })
  const send = serverAt(t, 0)()
  t.cut([0], [1, 2])
  await t.run('4s')
  expect(await send('WATCH k')).toBeInstanceOf(Refusal)
  t.heal()
  await t.run('10s')
  await send('MULTI')
  await send('SET k 1')
  expect(await send('EXEC')).toBe(NO_LIST)
})
