/** The replies of the door while members fail. The clients talk to a simulated mesh, without sockets. */
import { describe, expect, it } from 'vitest'
import { ClientSession } from '../../../../lib/integrations/redis/execute.ts'
import { refusalOf } from '../../../../lib/integrations/redis/replies.ts'
import { type Databases, DOOR_CACHE } from '../../../../lib/integrations/redis/session.ts'
import { formed, mesh, times } from '../../../scenario/story.ts'

const PAIRS = times(30, i => `k${i} ${i}`).join(' ')

async function doorOfThree(seed: number) {
  const t = await formed(3, { seed })
  const cache = mesh(t, 0).cache('redis', DOOR_CACHE)
  const databases = { count: 1, at: () => cache, clients: new Set() } as unknown as Databases
  const connect = () => {
    const session = new ClientSession(databases, 'client', () => {})
    databases.clients.add(session)
    return (line: string) => {
      const answer = session.execute(line.split(' ').map(word => Buffer.from(word)))
      return t.until(Promise.resolve(answer).catch(refusalOf))
    }
  }
  return { t, connect }
}

describe('WAIT', () => {
  it('counts a backup only when it has the writes', async () => {
    const { t, connect } = await doorOfThree(1)
    const send = connect()
    t.cut([1], [2])
    await send(`MSET ${PAIRS}`)
    expect(await send('WAIT 1 100')).toBe(0)
    t.heal()
    expect(await send('WAIT 1 10000')).toBe(1)
  })

  it('tells each client once that a crash may have lost its writes', async () => {
    const { t, connect } = await doorOfThree(2)
    const [writer, other] = [connect(), connect()]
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
