/**
 * Random histories of members that share the permits of one origin. Messages have delays, and each member gets a new
 * view at another time. Members join and crash, and links break. The origin counts its calls.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { cacheDefinition } from '../../lib/api/cache-options.ts'
import { Stats } from '../../lib/base/observe/stats.ts'
import type { Random } from '../../lib/base/ports/runtime.ts'
import { OriginGates } from '../../lib/cache/origin-limit/gate.ts'
import { OriginPermits } from '../../lib/cache/origin-limit/permits.ts'
import { CallFailed, type OpenCall } from '../../lib/cluster/rpc/client.ts'
import type { MessageOf, Reply } from '../../lib/cluster/rpc/messages.ts'
import type { Departure } from '../../lib/cluster/rpc/outbox.ts'
import type { Responsiveness } from '../../lib/cluster/topology/topology.ts'
import { Process, seededRandom, World } from '../../lib/sim/world.ts'
import { FakeServer, fake, fakeTopology } from '../support/fake-context.ts'
import { record } from '../support/member-record.ts'

const DELAY_MS = 20
const CALL_MS = 100
const LOAD_TIMEOUT_MS = 2_000

type PermitOver = MessageOf<'permitOver'>

class Member {
  readonly id: string
  readonly process: Process
  readonly gates: OriginGates
  readonly permits: OriginPermits
  readonly server = new FakeServer()
  view: readonly string[] = []
  readonly links = new Set<string>()
  permitOver: (peer: string, notice: PermitOver) => void = () => {}
  /** Calls to each peer that are open. They fail with the link. */
  readonly openCalls = new Set<{ readonly peer: string; readonly fail: () => void }>()

  constructor(id: string, history: History) {
    this.id = id
    this.process = new Process(id, 0)
    const clock = history.world.clockOf(this.process)
    const answers = {
      primaryOfKey: () => this.view[0],
      members: () => this.view.map(member => record(member)),
      responsivenessOf: (peer: string): Responsiveness => (this.links.has(peer) ? 'prompt' : 'cutOff')
    }
    const topology = fakeTopology(answers, { self: id })
    const stats = new Stats()
    this.permits = new OriginPermits({
      self: id,
      clock,
      stats,
      topology,
      server: this.server,
      links: fake({
        listen: (_, listener) => {
          this.permitOver = listener as unknown as typeof this.permitOver
        }
      }),
      outbox: fake({ post: (peer, _, notice) => history.post(this, peer, notice as PermitOver) }),
      client: fake({
        begin: (peer, request, _, onEnd) => history.call(this, peer, request as MessageOf<'askPermit'>, onEnd)
      })
    })
    this.gates = new OriginGates({ clock, stats, permits: this.permits })
  }
}

class History {
  readonly world = new World(async () => {
    for (let i = 0; i < 5; i++) await Promise.resolve()
  })
  readonly #random: Random
  readonly #definition
  readonly cap: number
  members: Member[] = []
  running = 0
  max = 0
  entered = 0
  ended = 0
  #made = 0

  constructor(random: Random) {
    this.#random = random
    this.cap = 1 + random.integer(30)
    const options = { ttl: '1h', loadConcurrency: this.cap, loadTimeout: LOAD_TIMEOUT_MS } as const
    this.#definition = cacheDefinition('c', options)
    const size = 2 + random.integer(4)
    for (let i = 0; i < size; i++) this.#add()
    for (const member of this.members) member.view = this.members.map(({ id }) => id)
  }

  /** Runs at the peer after a delay, unless the link breaks before. */
  #deliver(from: Member, to: string, run: (peer: Member) => void): void {
    const link = from.links.has(to)
    // Nothing overtakes anything else, because all delays of a member are equal.
    this.world.after(DELAY_MS, undefined, () => {
      const peer = this.members.find(({ id }) => id === to)
      if (link && peer?.links.has(from.id)) run(peer)
    })
  }

  post(from: Member, to: string, notice: PermitOver): Departure {
    this.#deliver(from, to, peer => peer.permitOver(from.id, notice))
    return { sent: true }
  }

  call(
    from: Member,
    to: string,
    request: MessageOf<'askPermit'>,
    onEnd: (result: Reply | CallFailed) => void
  ): OpenCall {
    const call = { peer: to, fail: () => onEnd(new CallFailed('lost', true)) }
    from.openCalls.add(call)
    this.#deliver(from, to, peer => {
      const cancel = peer.server.serve(from.id, request, reply =>
        this.#deliver(peer, from.id, () => {
          if (reply.type !== 'waiting' && from.openCalls.delete(call)) onEnd(reply)
        })
      )
      peer.openCalls.add({ peer: from.id, fail: () => cancel?.() })
    })
    // The gate does not look at the call.
    return fake()
  }

  enter(member: Member): void {
    this.entered++
    member.gates.call(this.#definition, this.#random.float() < 0.8 ? 'user' : 'refresh', {
      begin: () => {
        this.running++
        this.max = Math.max(this.max, this.running)
        const outcome = new Promise<'ok'>(resolve =>
          this.world.after(1 + this.#random.float() * CALL_MS, undefined, () => {
            this.running--
            this.ended++
            if (member.process.alive) resolve('ok')
          })
        )
        return { outcome, abort: () => {} }
      },
      refuse: () => void this.ended++
    })
  }

  join(): void {
    const member = this.#add()
    const ids = this.members.map(({ id }) => id)
    // The newcomer is the coordinator in half of all cases.
    if (this.#random.float() < 0.5) ids.unshift(ids.pop() as string)
    this.#changeViews(ids)
    member.view = ids
  }

  crash(): void {
    const [member] = this.members.splice(this.#random.integer(this.members.length), 1)
    if (member === undefined) return
    member.process.alive = false
    this.entered -= member.gates.queued
    for (const other of this.members) this.#cut(other, member)
    this.#changeViews(this.members.map(({ id }) => id))
  }

  breakLink(): void {
    const [a, b] = this.members as [Member, Member]
    this.#cut(a, b)
    this.#cut(b, a)
    this.world.after(200 + this.#random.float() * 2_000, undefined, () => {
      if (a.process.alive && b.process.alive) this.#link(a, b)
    })
  }

  #add(): Member {
    const member = new Member(`m${this.#made++}`, this)
    for (const other of this.members) this.#link(member, other)
    this.members.push(member)
    return member
  }

  #link(a: Member, b: Member): void {
    a.links.add(b.id)
    b.links.add(a.id)
  }

  #cut(member: Member, { id }: Member): void {
    member.links.delete(id)
    for (const call of member.openCalls) if (call.peer === id && member.openCalls.delete(call)) call.fail()
    member.permits.linkDown(id)
  }

  #changeViews(ids: readonly string[]): void {
    for (const member of this.members)
      this.world.after(this.#random.float() * 60, undefined, () => {
        member.view = ids
      })
  }
}

/** The demand changes at random, from nearly nothing to far too much. */
async function play(history: History, random: Random, forMs: number): Promise<void> {
  const untilMs = history.world.nowMs + forMs
  let rate = 0
  while (history.world.nowMs < untilMs) {
    if (random.float() < 0.01) rate = random.float() * history.cap * 0.6
    for (let callsLeft = random.float() * rate; callsLeft > 1; callsLeft--)
      history.enter(history.members[random.integer(history.members.length)] as Member)
    await history.world.run(random.float() * 20)
  }
}

/** One member gets far more callers than permits, and the others have none. */
async function useAll(history: History): Promise<number> {
  await history.world.run(3 * LOAD_TIMEOUT_MS)
  history.max = 0
  for (let i = 0; i < history.cap * 3; i++) history.enter(history.members[0] as Member)
  await history.world.run(3 * LOAD_TIMEOUT_MS)
  return history.max
}

const anySeed = fc.integer({ min: 0, max: 2 ** 31 - 1 })
const RUNS = { numRuns: 60 }

describe('loadConcurrency', () => {
  it('is never exceeded while the members stay the same, and one member can use three quarters', {
    tags: ['long']
  }, async () => {
    await fc.assert(
      fc.asyncProperty(anySeed, async seed => {
        const random = seededRandom(seed)
        const history = new History(random)
        await play(history, random, 5_000)
        expect(history.max).toBeLessThanOrEqual(history.cap)
        const used = await useAll(history)
        expect(used).toBeGreaterThanOrEqual(history.cap * 0.75)
        expect(used).toBeLessThanOrEqual(history.cap)
        expect([history.running, history.ended]).toEqual([0, history.entered])
      }),
      RUNS
    )
  })

  it('holds again after members have joined and crashed, and links were broken', { tags: ['long'] }, async () => {
    await fc.assert(
      fc.asyncProperty(anySeed, async seed => {
        const random = seededRandom(seed)
        const history = new History(random)
        for (let i = 0; i < 4; i++) {
          await play(history, random, 1_000)
          if (history.members.length < 3) history.join()
          else history[(['join', 'crash', 'breakLink'] as const)[random.integer(3)] as 'join']()
        }
        await play(history, random, 2_500)
        const used = await useAll(history)
        expect(used).toBeGreaterThanOrEqual(history.cap * 0.75)
        expect(used).toBeLessThanOrEqual(history.cap)
        expect([history.running, history.ended]).toEqual([0, history.entered])
      }),
      RUNS
    )
  })
})
