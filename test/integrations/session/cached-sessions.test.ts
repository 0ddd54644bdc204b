/** The mesh in front of a simulated store of `express-session`. */
import { EventEmitter } from 'node:events'
import session from 'express-session'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { type SessionOptions, type SessionStore, sessionStore } from '../../../lib/integrations/session.ts'
import { type Cluster, type ClusterOptions, cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'
import {
  Application,
  callbackOf,
  type OpenSession,
  type Quirks,
  type Row,
  SimulatedStore,
  shareClock
} from './simulated-store.ts'

const DAY_MS = 86_400_000

type Three = [Application, Application, Application]

/** Three processes. Ann has logged in with the session `a`, and no process has read it. */
async function start(
  maxAgeMs = DAY_MS,
  options: SessionOptions = {},
  more: Partial<ClusterOptions> = {},
  quirks?: Quirks
) {
  const t = cluster(3, { seed: 16_020, ...more })
  await shareClock(t)
  const store = new SimulatedStore(ms => t.sleep(ms), quirks)
  const apps = t.meshes.map(member => new Application(member, { store, ...options })) as Three
  await t.until(apps[0].logIn('a', maxAgeMs))
  store.queries.length = 0
  const users = () => t.until(Promise.all(apps.map(async app => (await app.request('a'))?.user)))
  const open = async (index: 0 | 1 | 2) => (await t.until(apps[index].open('a'))) as OpenSession
  return { t, store, apps, users, open }
}

const ALL = (user: string | undefined) => [user, user, user]
const warningsOf = (t: Cluster, index: number) =>
  mesh(t, index)
    .memberStats()
    .warnings.filter(({ code }) => code === 'CACHEMESH_FALLBACK')

describe('requests that change nothing', () => {
  it.each([
    ['a minute', DAY_MS, {}, 60_000],
    ['1 % of the maxAge', 1_000_000, {}, 10_000],
    ['cacheTtl', DAY_MS, { cacheTtl: '2m' }, 120_000]
  ] as const)('cost one read and one extension in the whole mesh for %s', async (_, maxAgeMs, options, copyMs) => {
    const { t, store, users } = await start(maxAgeMs, options)
    for (const _ of times(9, i => i)) {
      expect(await users()).toEqual(ALL('Ann'))
      await t.run(copyMs / 10)
    }
    expect(store.queries).toEqual(['get', 'touch'])
    await t.run(copyMs / 5)
    await users()
    expect(store.queries).toEqual(['get', 'touch', 'get', 'touch'])
  })

  it('save once in the life of a copy with resave: true', async () => {
    const { t, store, apps } = await start()
    for (const index of times(10, i => i % 3)) await t.until((apps[index] as Application).request('a', {}))
    expect(store.queries).toEqual(['get', 'set', 'get'])
  })

  it('do not overwrite the store with an outdated copy with resave: true', async () => {
    const { t, store, apps, users, open } = await start()
    await open(0)
    await t.run('1s')
    const row = store.rows.get('a') as Row
    store.rows.set('a', { ...row, json: row.json.replace('Ann', 'Bob') })
    await t.until(apps[1].request('a', {}))
    expect(await users()).toEqual(ALL('Bob'))
  })

  it('write nothing if the store has no touch', async () => {
    const { store, apps, users } = await start(DAY_MS, {}, {}, { touch: 'missing' })
    expect([apps[0].store.touch, await users(), store.queries]).toEqual([undefined, ALL('Ann'), ['get']])
  })

  it('keep a session alive', async () => {
    const { t, users } = await start(20_000)
    for (const pauseMs of [100, 19_700, 100, 19_700]) {
      await t.run(pauseMs)
      expect(await users()).toEqual(ALL('Ann'))
    }
    await t.run(20_300)
    expect(await users()).toEqual(ALL(undefined))
  })

  it('extend a session whose copy was loaded by a reader that never touches it, like a WebSocket', async () => {
    const { t, store, apps, open } = await start()
    await open(0)
    await t.until(apps[1].request('a'))
    expect(store.queries).toEqual(['get', 'touch'])
  })

  it('pass on the touch of a new maxAge, although the session was just extended', async () => {
    const { t, store, apps, users, open } = await start()
    await users()
    const opened = await open(0)
    opened.cookie.maxAge = 30 * DAY_MS
    await t.until(apps[0].close(opened))
    expect(store.queries).toEqual(['get', 'touch', 'touch'])
    expect(store.rows.get('a')?.expiresAt).toBeGreaterThan(Date.now() + 29 * DAY_MS)
  })

  it('do not undo the longer maxAge of a faster request', async () => {
    const { t, store, apps, open } = await start()
    const [slow, remembering] = [await open(0), await open(1)]
    remembering.cookie.maxAge = 30 * DAY_MS
    await t.until(apps[1].close(remembering, { user: 'Bob' }))
    await t.until(apps[0].close(slow))
    expect(store.rows.get('a')?.expiresAt).toBeGreaterThan(Date.now() + 29 * DAY_MS)
  })
})

describe('a session that has ended', () => {
  it.each(['data', 'maxAge'])('is not restored by a request that has read a copy, and changes its %s', async what => {
    const { t, store, apps, users, open } = await start()
    await users()
    store.rows.delete('a')
    const late = await open(1)
    if (what === 'maxAge') late.cookie.maxAge = 2 * DAY_MS
    await t.until(apps[1].close(late, what === 'data' ? { user: 'Bob' } : undefined))
    expect([store.rows.size, await users()]).toEqual([0, ALL(undefined)])
  })

  it('is not restored by a save whose write is overtaken by the logout', async () => {
    const { t, store, apps, users } = await start()
    store.before.set = () => apps[0].logOut('a')
    await t.until(apps[1].request('a', { user: 'Bob' }))
    expect([store.rows.size, await users()]).toEqual([0, ALL(undefined)])
  })

  it('is not restored by a second save of the request that has created it', async () => {
    const { t, store, apps } = await start()
    const created = { id: 'b', cookie: {}, user: 'Bob' }
    const save = () => t.until(callbackOf(done => apps[0].store.set('b', created, done)))
    await save()
    await t.until(apps[1].logOut('b'))
    created.user = 'Eve'
    await save()
    expect(store.rows.has('b')).toBe(false)
  })

  it('by a cookie that a request has expired is gone at once', async () => {
    const { t, apps, users, open } = await start()
    await users()
    const opened = await open(0)
    opened.cookie.maxAge = -1
    await t.until(apps[0].close(opened))
    expect(await users()).toEqual(ALL(undefined))
  })

  it('stays so if the store confirms the logout before the row is gone', async () => {
    const { t, store, apps, users } = await start(DAY_MS, {}, {}, { confirmsEarlyMs: 500 })
    await t.until(apps[0].logOut('a'))
    expect([await users(), store.rows.size]).toEqual([ALL(undefined), 1])
  })

  it.each([
    ['nothing', undefined],
    ['its data', { views: 1 }],
    ['its maxAge', undefined]
  ])('stays so while a replica still has it, although a late request changes %s', async (what, change) => {
    const { t, store, apps, users, open } = await start()
    const late = await open(1)
    store.replica = new Map(store.rows)
    await t.until(apps[0].logOut('a'))
    if (what === 'its maxAge') late.cookie.maxAge = 2 * DAY_MS
    await t.until(apps[1].close(late, change))
    expect([await users(), store.rows.size]).toEqual([ALL(undefined), 0])
  })

  it('does not end a new session with the same id', async () => {
    const { t, apps, users } = await start()
    await t.until(apps[0].logOut('a'))
    await t.until(apps[1].logIn('a', DAY_MS))
    await t.until(apps[2].request('a', { user: 'Bob' }))
    expect(await users()).toEqual(ALL('Bob'))
  })

  it.each([
    ['when its copy expires', (t: Cluster) => t.run('1m')],
    ['at an invalidation', (t: Cluster) => t.until(mesh(t, 2).cache('session-copies').invalidateMany(['a']))]
  ])('by a DELETE in the database is gone %s', async (_, end) => {
    const { t, store, users } = await start()
    await users()
    store.rows.delete('a')
    expect(await users()).toEqual(ALL('Ann'))
    await end(t)
    expect(await users()).toEqual(ALL(undefined))
  })

  it('in another region is gone a moment later', async () => {
    const { t, apps, users } = await start(DAY_MS, {}, { options: index => ({ region: index === 0 ? 'eu' : 'us' }) })
    await users()
    await t.until(apps[0].logOut('a'))
    await t.run('500ms')
    expect(await users()).toEqual(ALL(undefined))
  })
})

describe('while the store is down', () => {
  const down = Object.assign(new Error('the store is down'), { code: 'ECONNREFUSED' })

  it('copies are read, although their extension fails', async () => {
    const { t, store, apps, users, open } = await start()
    await open(0)
    store.error = down
    await t.until(apps[0].request('a'))
    expect(await users()).toEqual(ALL('Ann'))
    expect(warningsOf(t, 0)).toMatchObject([{ message: expect.stringContaining('has not extended') }])
  })

  it('writes and other reads fail with the error of the store', async () => {
    const { t, store, apps, open } = await start()
    const opened = await open(0)
    store.error = down
    await expect(t.until(apps[0].close(opened, { user: 'Bob' }))).rejects.toBe(down)
    await expect(t.until(apps[0].logOut('a'))).rejects.toBe(down)
    for (const app of apps) await expect(t.until(app.open('b'))).rejects.toBe(down)
    store.error = undefined
    await t.until(apps[1].request('a', { views: 1 }))
    expect(await open(2)).toMatchObject({ user: 'Ann', views: 1 })
  })
})

it.each([0, 1, 2] as const)('a query that outlasts loadTimeout runs only once (process %i)', async index => {
  const { t, store, open } = await start()
  store.before.get = () => t.sleep('12s')
  const beganMs = t.now
  expect(await open(index)).toHaveProperty('user', 'Ann')
  expect([store.queries, Math.round((t.now - beganMs) / 1_000)]).toEqual([['get'], 12])
})

it('a second save of a new session is written, although a replica does not have the first one yet', async () => {
  const { t, store, apps } = await start()
  store.replica = new Map(store.rows)
  const created = { id: 'b', cookie: {} }
  for (const user of ['Bob', 'Eve'])
    await t.until(callbackOf(done => (apps[0].store as SessionStore).set('b', Object.assign(created, { user }), done)))
  expect(store.unexpired('b')).toHaveProperty('user', 'Eve')
})

describe('a second store', () => {
  const secondStore = (t: Cluster) => new SimulatedStore(ms => t.sleep(ms))

  it('with the same name is refused', async () => {
    const { t } = await start()
    expect(() => new Application(mesh(t, 0), { store: secondStore(t) })).toThrow("{ store, name: 'admin-sessions' }")
  })

  it('with its own name does not accept the sessions of the first', async () => {
    const { t, users } = await start()
    await users()
    const admin = new Application(mesh(t, 0), { store: secondStore(t), name: 'admin-sessions' })
    expect(await t.until(admin.open('a'))).toBeUndefined()
  })

  it('replaces the first in a development server, with a warning', async () => {
    const { t } = await start()
    vi.stubEnv('NODE_ENV', 'development')
    onTestFinished(() => void vi.unstubAllEnvs())
    const store = secondStore(t)
    await t.until(new Application(mesh(t, 0), { store }).logIn('b', DAY_MS))
    expect([...store.rows.keys()]).toEqual(['b'])
    expect(mesh(t, 0).memberStats().warnings).toMatchObject([{ code: 'CACHEMESH_REDECLARED' }])
  })
})

it('with a cacheTtl of 1 ms, a process sees the writes of one that has no mesh yet', async () => {
  const { t, store, users } = await start(DAY_MS, { cacheTtl: '1ms' })
  await users()
  store.rows.delete('a')
  await t.run(2)
  expect(await users()).toEqual(ALL(undefined))
  expect(t.meshes.flatMap(member => member.memberStats().warnings)).toEqual([])
})

it('a process that has left the mesh uses the store alone, and warns', async () => {
  const { t, apps, store } = await start()
  await t.until(mesh(t, 0).leave())
  expect(await t.until(apps[0].request('a', { user: 'Bob' }))).toHaveProperty('user', 'Bob')
  await t.until(apps[0].logOut('a'))
  expect(store.rows.size).toBe(0)
  expect(warningsOf(t, 0)).toContainEqual(expect.objectContaining({ message: expect.stringContaining('old session') }))
})

describe('the option store', () => {
  const newMesh = () => createMesh({ name: 'cached-sessions', listen: false })
  const storeWith = (get: (id: string, done: (error: unknown, answer?: object) => void) => unknown) => ({
    get,
    set: () => {},
    destroy: () => {}
  })

  it('passes all, length and clear on, as far as the store has them', async () => {
    await using member = await newMesh()
    const app = new Application(member, { store: new session.MemoryStore() })
    await app.logIn('a', DAY_MS)
    await app.request('a')
    expect(await callbackOf(done => app.store.all(done))).toMatchObject({ a: { user: 'Ann' } })
    expect(await callbackOf(done => app.store.length(done))).toBe(1)
    await callbackOf(done => app.store.clear(done))
    expect(await app.open('a')).toBeUndefined()
    const bare = sessionStore(member, EventEmitter, { store: storeWith(() => {}), name: 'bare' })
    expect(['all', 'length', 'clear', 'touch', 'compareAndSet'].filter(method => method in bare)).toEqual([])
  })

  it('passes the events connect and disconnect on', async () => {
    await using member = await newMesh()
    const store = new session.MemoryStore()
    const events: string[] = []
    const cached = sessionStore(member, session.Store, { store })
    for (const event of ['disconnect', 'connect']) {
      cached.on(event, () => events.push(event))
      store.emit(event)
    }
    expect(events).toEqual(['disconnect', 'connect'])
  })

  it('takes ENOENT for a missing session, a rejected promise for an error, and keeps a Date', async () => {
    await using member = await newMesh()
    const failure = new Error('no connection')
    const store = storeWith(async (id, done) => {
      if (id === 'rejects') throw failure
      done(id === 'missing' ? { code: 'ENOENT' } : null, { cookie: {}, lastModified: new Date(7) })
    })
    const get = (id: string) => callbackOf(done => sessionStore(member, EventEmitter, { store }).get(id, done))
    await expect(get('rejects')).rejects.toBe(failure)
    expect(await get('missing')).toBeUndefined()
    for (const _ of ['loaded', 'cached']) expect(await get('dated')).toHaveProperty('lastModified', new Date(7))
  })

  it.each([
    [{ store: session.MemoryStore }, 'got a class or a function. Write sessionStore('],
    [{ store: new Map() }, 'got something without destroy'],
    [{ store: undefined }, 'got something without get, set, destroy'],
    [{ store: new session.MemoryStore(), ttl: '1h' }, 'Expected no option ttl beside store'],
    [{ store: new session.MemoryStore(), cacheTtl: 'soon' }, 'Expected cacheTtl to be a duration above 0, got soon'],
    [{ cacheTtl: '1m' }, 'Expected the option store beside cacheTtl']
  ])('refuses wrong options (%#)', async (options, message) => {
    await using member = await newMesh()
    expect(() => sessionStore(member, session.Store, options as never)).toThrow(message)
  })
})

describe('holdOff, mode and verify', () => {
  const mismatchesOf = (t: Cluster) =>
    t.meshes.flatMap(member => member.memberStats().warnings).filter(({ code }) => code === 'CACHEMESH_MISMATCH')

  function renameInStore(store: SimulatedStore): void {
    const row = store.rows.get('a') as Row
    store.rows.set('a', { ...row, json: row.json.replace('Ann', 'Eve') })
  }

  it.each([
    [{}, 'Ann'],
    [{ holdOff: '2s' }, 'Bea']
  ] as const)('with %j, a change that a replica gets late leaves the user %s', async (options, user) => {
    const { t, store, apps, users } = await start(DAY_MS, options)
    const opened = (await t.until(apps[0].open('a'))) as OpenSession
    store.replica = new Map(store.rows)
    await t.until(apps[0].close(opened, { user: 'Bea' }))
    await users()
    store.replica = undefined
    expect(await users()).toEqual(ALL(user))
  })

  it.each(['shadow', 'off'] as const)(
    'in the mode %s, each request reads the store, and a logout holds',
    async mode => {
      const { t, store, apps, users } = await start()
      await users()
      await t.until(mesh(t, 0).cache('session-copies').setMode(mode))
      renameInStore(store)
      expect(await users()).toEqual(ALL('Eve'))
      await t.until(apps[1].logOut('a'))
      expect(await users()).toEqual(ALL(undefined))
    }
  )

  it.each([{ mode: 'shadow' }, { verify: { rate: 10 } }] as const)(
    '%j finds a change that bypasses the adapter, but not the cookie that a touch has renewed',
    async options => {
      const { t, store, users } = await start(DAY_MS, options, {}, { touch: 'cookie' })
      const visit = async () => {
        for (const _ of times(100, i => i)) await users().then(() => t.run(100))
      }
      await visit()
      expect(mismatchesOf(t)).toEqual([])
      renameInStore(store)
      await visit()
      expect(mismatchesOf(t)[0]?.message).toContain(' in session.user for ')
    }
  )

  it('need a store', () => {
    const { meshes } = cluster(1, { seed: 16_890 })
    expect(() => sessionStore(meshes[0] as never, session.Store, { mode: 'shadow' })).toThrow(/store beside mode/)
  })
})
