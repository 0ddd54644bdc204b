/**
 * Users log in, read, change and log out through the faults of the mesh. No request may fail, no session may be lost, and
 * none may be staler than the table in `sessions.md` says.
 */
import { expect, it } from 'vitest'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh, times, watch } from '../../support/scenario.ts'
import { Application, SimulatedStore, shareClock } from './simulated-store.ts'

const MEMBERS = 3
const USERS = 30
const COPY_MS = 10_000
const LEASE_MS = 2_000
/** A copy lives from the end of its query. */
const LOAD_MS = 50
/** The state of a session after its logout, which is later than any number of views. */
const ENDED = Number.POSITIVE_INFINITY

class Users {
  readonly damage = { failed: [] as string[], lost: 0 }
  /** The longest time for which a read has missed a change that had resolved. */
  staleMs = 0
  requests = 0
  readonly #t: Cluster
  readonly #applications: Application[]
  #isOver = false

  constructor(t: Cluster, applications: Application[]) {
    this.#t = t
    this.#applications = applications
  }

  async during(story: () => Promise<void>): Promise<void> {
    const browsing = times(USERS, user => this.#browse(user))
    await story()
    this.#isOver = true
    await this.#t.until(Promise.all(browsing))
  }

  async #browse(user: number): Promise<void> {
    for (let visit = 0; !this.#isOver; visit++) {
      const id = `${user}-${visit}`
      const changes: Change[] = []
      if (!(await this.#send(app => app.logIn(id, 3_600_000)))) continue
      for (let views = 1; views <= 4 && !this.#isOver; views++) {
        await this.#read(id, changes)
        if (await this.#send(app => app.request(id, { views }))) changes.push({ views, atMs: this.#t.now })
      }
      await this.#read(id, changes)
      if (!(await this.#send(app => app.logOut(id)))) continue
      changes.push({ views: ENDED, atMs: this.#t.now })
      await this.#read(id, changes)
    }
  }

  async #read(id: string, changes: readonly Change[]): Promise<void> {
    for (const _ of times(5, i => i))
      await this.#send(async app => {
        const beganMs = this.#t.now
        const views = (await app.request(id))?.views ?? ENDED
        if (views === ENDED && changes.at(-1)?.views !== ENDED) this.damage.lost++
        const missed = changes.find(change => change.views > views && change.atMs <= beganMs)
        this.staleMs = Math.max(this.staleMs, beganMs - (missed?.atMs ?? beganMs))
      })
  }

  /** Sends a request to a process that runs. Returns false if it has failed, or its process has died meanwhile. */
  async #send(request: (app: Application) => Promise<unknown>): Promise<boolean> {
    const t = this.#t
    await t.sleep(t.random.float() * 600)
    const running = [...t.meshes.keys()].filter(index => t.canReach(index, index) && mesh(t, index).state === 'ready')
    const index = running[t.random.integer(running.length || 1)]
    if (index === undefined) return false
    const member = mesh(t, index)
    const response = watch(t, request(this.#applications[index] as Application))
    while (response.state === 'pending' && t.isAlive(index) && mesh(t, index) === member) await t.sleep(5)
    if (response.state === 'rejected') this.damage.failed.push(String(response.error))
    this.requests++
    return response.state === 'fulfilled'
  }
}

interface Change {
  readonly views: number
  readonly atMs: number
}

interface Story {
  readonly name: string
  readonly witness?: boolean
  readonly staleMsMax: number
  play(t: Cluster): Promise<void>
}

async function split(t: Cluster): Promise<void> {
  t.cut([0], [1, 2])
  await t.run('30s')
  t.heal()
}

const STORIES: readonly Story[] = [
  {
    name: 'a rolling deploy',
    staleMsMax: 0,
    play: async t => {
      for (const index of t.meshes.keys()) {
        await t.until(mesh(t, index).leave())
        t.restart(index)
        await t.run('4s')
      }
    }
  },
  { name: 'a crash', staleMsMax: LEASE_MS, play: async t => t.crash(0) },
  {
    name: 'a hang',
    staleMsMax: LEASE_MS,
    play: async t => {
      t.pause(0)
      await t.run('12s')
      t.resume(0)
    }
  },
  {
    name: 'a restart of all processes',
    witness: true,
    staleMsMax: 0,
    play: async t => {
      for (const index of t.meshes.keys()) t.restart(index)
    }
  },
  { name: 'a split', staleMsMax: COPY_MS + LOAD_MS, play: split },
  { name: 'a split with a witness', witness: true, staleMsMax: COPY_MS + LOAD_MS, play: split },
  {
    name: 'a closed port, so that nobody has a quorum',
    witness: true,
    staleMsMax: COPY_MS + LOAD_MS,
    play: t => {
      t.cut([1], [2])
      return split(t)
    }
  }
]

it.each(STORIES)('$name fails no request, and loses no session', { tags: ['long'] }, async story => {
  const { witness = false, staleMsMax } = story
  const applications: Application[] = []
  const store = new SimulatedStore(ms => t.sleep(ms))
  const t: Cluster = cluster(MEMBERS, {
    seed: 16_001,
    newIds: true,
    witness,
    start: (member, index) => {
      applications[index] = new Application(member, { store, cacheTtl: COPY_MS })
    }
  })
  await shareClock(t)
  const users = new Users(t, applications)
  await users.during(async () => {
    await t.run('8s')
    expect(users.staleMs).toBe(0)
    await story.play(t)
    await t.run('15s')
  })
  expect(users.damage).toEqual({ failed: [], lost: 0 })
  expect(users.staleMs).toBeLessThanOrEqual(staleMsMax)
  expect(users.requests).toBeGreaterThan(1_000)
})
