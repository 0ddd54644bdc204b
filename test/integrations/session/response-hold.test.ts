/**
 * Express over real sockets, in a simulated mesh. A save cannot end until the test advances the virtual time, so the test
 * sees what the client has received before that.
 */
import { EventEmitter, once } from 'node:events'
import { Agent, get, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { Readable } from 'node:stream'
import { text } from 'node:stream/consumers'
import { setImmediate as turn } from 'node:timers/promises'
import { gunzipSync } from 'node:zlib'
import compression from 'compression'
import express, { type Request, type Response } from 'express'
import session from 'express-session'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { sessionStore } from '../../../lib/integrations/session.ts'
import { cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'
import { type OpenSession, SimulatedStore, shareClock } from './simulated-store.ts'

const PAGE = 'a page that is worth compressing '.repeat(100)
const TURNS_MAX = 100_000

/** Ann has logged in. */
async function serve(hasStore: boolean) {
  const t = cluster(2, { seed: 16_604 })
  await shareClock(t)
  const store = new SimulatedStore(ms => t.sleep(ms))
  const requests = new EventEmitter()
  const options = { secret: 'tea', resave: false, saveUninitialized: false, cookie: { maxAge: 3_600_000 } }
  const server = express()
    .get('/ping', (_, response) => void response.end())
    .use(compression())
    .use(session({ ...options, store: sessionStore(mesh(t, 0), session.Store, hasStore ? { store } : {}) }))
    .use((request, response) => void requests.emit('request', request, response))
    .listen(0, '127.0.0.1')
  await once(server, 'listening')
  const agent = new Agent({ keepAlive: true })
  const target = { host: '127.0.0.1', port: (server.address() as AddressInfo).port, agent }
  onTestFinished(() => {
    agent.destroy()
    server.close()
  })

  /** Lets both virtual and real time pass. */
  async function until<T>(promise: Promise<T>): Promise<T> {
    const settled = promise.then(() => true)
    for (let turns = 0; turns < TURNS_MAX; turns++) {
      if (await Promise.race([settled, turn(false)])) return promise
      await t.run(1)
    }
    throw new Error(`Nothing has arrived within ${TURNS_MAX} turns of the event loop.`)
  }

  async function open(headers: object = {}) {
    const client = get({ ...target, headers: { cookie, ...headers } })
    const [request, response] = (await until(once(requests, 'request'))) as [Request, Response]
    const received = once(client, 'response').then(([message]) => message as IncomingMessage)
    /** What the server has sent, or has given to zlib, arrives before the answers to these later requests. */
    const hasArrived = async (): Promise<boolean> => {
      for (const _ of times(5, i => i)) await text((await once(get({ ...target, path: '/ping' }), 'response'))[0])
      return await Promise.race([received.then(() => true), turn(false)])
    }
    return { client, session: request.session as OpenSession, response, received, hasArrived }
  }

  let cookie = ''
  const login = await open()
  login.session.user = 'Ann'
  login.response.end()
  cookie = (await until(login.received)).resume().headers['set-cookie']?.[0]?.split(';')[0] as string

  async function userOfNextRequest(): Promise<string | undefined> {
    const { session, response, received } = await open()
    response.end()
    await until(received.then(text))
    return session.user
  }
  return { store, until, open, userOfNextRequest }
}

const redirect = (response: Response) => response.redirect('/')

function saveAndRedirect(response: Response, session: OpenSession): void {
  session.save()
  redirect(response)
}

describe.each([
  ['in front of a store', true],
  ['only in the mesh', false]
])('with sessions %s', (_, hasStore) => {
  it.each<[string, (response: Response, session: OpenSession) => unknown]>([
    ['a redirect', redirect],
    ['a redirect by writeHead', response => response.writeHead(302, { location: '/' }).end('Found')],
    ['a redirect after a save() that nobody awaits', saveAndRedirect],
    ['JSON, whose headers would resolve a fetch', response => response.json({ ok: true })]
  ])('%s waits for the save', async (_, respond) => {
    const { until, open, userOfNextRequest } = await serve(hasStore)
    const { session, response, received, hasArrived } = await open()
    session.user = 'Bob'
    respond(response, session)
    expect(await hasArrived()).toBe(false)
    const body = text(await until(received))
    expect(await userOfNextRequest()).toBe('Bob')
    expect(await until(body)).not.toBe('')
  })

  it('a compressed response waits too, and arrives intact', async () => {
    const { until, open } = await serve(hasStore)
    const { session, response, received, hasArrived } = await open({ 'accept-encoding': 'gzip' })
    session.user = 'Bob'
    response.status(302).type('text').send(PAGE)
    expect(await hasArrived()).toBe(false)
    const chunks = await until((await until(received)).toArray())
    expect(gunzipSync(Buffer.concat(chunks)).toString()).toBe(PAGE)
  })

  it('a stream that begins during a save waits, and arrives intact', async () => {
    const { until, open } = await serve(hasStore)
    const { session, response, received, hasArrived } = await open()
    session.user = 'Bob'
    session.save()
    Readable.from(times(1_000, () => PAGE)).pipe(response)
    expect(await hasArrived()).toBe(false)
    expect(await until(text(await until(received)))).toHaveLength(1_000 * PAGE.length)
  })

  it('a stream that has begun goes on during a save', async () => {
    const { open } = await serve(hasStore)
    const { session, response, received } = await open()
    response.flushHeaders()
    const events = await received
    session.user = 'Bob'
    session.save()
    response.write('an event')
    expect(String((await once(events, 'data'))[0])).toBe('an event')
    events.on('error', () => {}).destroy()
  })

  it('a session is saved although its client disconnects', async () => {
    const { until, open, userOfNextRequest } = await serve(hasStore)
    const { client, session, response, received } = await open()
    session.user = 'Bob'
    const saved = new Promise(resolve => session.save(resolve))
    redirect(response)
    client.destroy()
    await Promise.all([once(response, 'close'), expect(received).rejects.toThrow('socket hang up')])
    expect(await until(saved)).toBeFalsy()
    expect(await userOfNextRequest()).toBe('Bob')
  })
})

it('if the store hangs, the client gets the headers after 10 s, as it would at once without the mesh', async () => {
  const { store, until, open } = await serve(true)
  const { session, response, received, hasArrived } = await open()
  store.before.set = () => new Promise(() => {})
  session.user = 'Bob'
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  redirect(response)
  vi.advanceTimersByTime(9_999)
  expect(await hasArrived()).toBe(false)
  vi.advanceTimersByTime(1)
  expect((await until(received)).on('error', () => {}).statusCode).toBe(302)
})
