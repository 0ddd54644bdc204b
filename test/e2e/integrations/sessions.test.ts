/**
 * Sessions with near copies, in real processes of Express and Fastify. Each request may reach any process.
 *
 * @module-tag long
 */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { times } from '../../support/scenario.ts'
import { PROGRAMS, Processes, plainEnv, until } from '../processes.ts'

interface Server {
  readonly child: ChildProcess
  readonly port: number
}

describe.each(['Express', 'Fastify'])('%s', framework => {
  const processes = new Processes()
  const children: ChildProcess[] = []
  let serving: Server[]

  async function start(members: number): Promise<Server> {
    const options = { env: plainEnv(processes.dir), execArgv: [] }
    const child = fork(join(PROGRAMS, 'integrations/session-server.js'), [framework, `${members}`], options)
    children.push(child)
    return { child, port: (await once(child, 'message'))[0] }
  }

  async function get({ port }: Server, path: string, cookie = '') {
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { headers: { cookie } })
    return { cookie: response.headers.get('set-cookie')?.split(';')[0] ?? '', text: await response.text() }
  }

  const serverAt = (index: number) => serving[index % serving.length] as Server
  const logIn = async (index: number) => (await get(serverAt(index), '/name/Ann')).cookie

  async function answersTo(path: string, cookie = ''): Promise<string[]> {
    return [...new Set(await Promise.all(serving.map(async server => (await get(server, path, cookie)).text)))]
  }

  /** The second and third reads come from near copies. */
  async function expectUser(cookie: string, user: string): Promise<void> {
    for (const _ of [1, 2, 3]) expect(await answersTo('/', cookie)).toEqual([user])
  }

  async function visit(index: number): Promise<void> {
    const cookie = await logIn(index)
    await expectUser(cookie, 'Ann')
    await get(serverAt(index + 1), '/name/Bob', cookie)
    await expectUser(cookie, 'Bob')
    await get(serverAt(index + 2), '/logout', cookie)
    await expectUser(cookie, 'nobody')
  }

  beforeAll(async () => {
    serving = await Promise.all(times(3, () => start(3)))
  })

  afterAll(async () => {
    for (const child of children) child.kill('SIGKILL')
    await processes.end()
  })

  it('a login, a change and a logout take effect in all processes', async () => {
    for (const index of times(20, i => i)) await visit(index)
    expect(await answersTo('/near')).not.toContain('0')
  })

  it('a request that ends after the logout does not restore the session', async () => {
    const cookie = await logIn(0)
    await expectUser(cookie, 'Ann')
    const { child } = serverAt(1)
    const slow = get(serverAt(1), '/slow/Bob', cookie)
    await once(child, 'message')
    await get(serverAt(2), '/logout', cookie)
    child.send('go on')
    await slow
    await expectUser(cookie, 'nobody')
  })

  it('requests that only read extend their session, in whichever process they arrive', async () => {
    const cookie = await logIn(0)
    for (const server of serving) {
      const expiry = async () => Number((await get(server, '/expiry', cookie)).text)
      const before = await expiry()
      await until('the session is extended', async () => (await expiry()) > before + 1_000)
    }
  })

  it('all of that holds during a rolling deploy', async () => {
    const kept = await Promise.all(times(12, logIn))
    let visits = 0
    async function visitUntil<T>(work: Promise<T>): Promise<T> {
      let isOver = false
      const ended = work.finally(() => {
        isOver = true
      })
      while (!isOver) await visit(visits++)
      return ended
    }
    for (const { child } of [...serving]) {
      serving = [...serving.slice(1), await visitUntil(start(4))]
      child.kill('SIGTERM')
      await visitUntil(once(child, 'exit'))
    }
    for (const cookie of kept) await expectUser(cookie, 'Ann')
  })

  it('a crash logs nobody out', async () => {
    await until('all backups exist', async () => (await answersTo('/safe')).join() === 'true')
    const cookies = await Promise.all(times(30, logIn))
    for (const cookie of cookies) await expectUser(cookie, 'Ann')
    serving.shift()?.child.kill('SIGKILL')
    for (const cookie of cookies) await expectUser(cookie, 'Ann')
    // A copy from the crashed primary could hide a loss, but a change needs the stored session.
    for (const cookie of cookies) await get(serverAt(0), '/name/Bob', cookie)
    for (const cookie of cookies) expect((await get(serverAt(0), '/', cookie)).text).toBe('Bob')
  })
})
