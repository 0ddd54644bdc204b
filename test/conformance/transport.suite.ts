import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { release } from '../../lib/base/memory.ts'
import {
  type Address,
  AUTH_FAILED,
  ConnectionRefused,
  ConnectTimeout,
  DIAL_STEP_MS_MAX,
  FRAME_BYTES_MAX,
  type Lane,
  type LinkEvents,
  type PeerId,
  type Transport
} from '../../lib/base/ports/transport.ts'
import { during, type Settle } from './settle.ts'

export interface TransportInit {
  readonly mesh: string
  readonly secrets: readonly string[]
  /** If false, the member only dials. */
  readonly listen: boolean
}

/** A network in which transports can be made. */
export interface TransportWorld {
  readonly settle: Settle
  /** Milliseconds that have passed in this world. */
  nowMs(): number
  /** Makes a transport that has not started yet. */
  make(init: TransportInit): Promise<Transport>
  /** A valid address at which no process listens. */
  deadAddress(): Promise<Address>
  /** An address at which a process listens and never answers. */
  silentAddress(): Promise<Address>
  end(): Promise<void>
}

const SECRET = 'a secret of at least thirty-two bytes, spelt out'
const OTHER_SECRET = 'another secret of at least thirty-two bytes, too'
const DEFAULTS: TransportInit = { mesh: 'conformance', secrets: [SECRET], listen: true }
const LANES: readonly Lane[] = ['data', 'bulk']

/** Checks the guarantees in `lib/base/ports/transport.ts`. The names of the tests begin with the number of a guarantee. */
export function transportSuite(name: string, makeWorld: () => Promise<TransportWorld>): void {
  describe(`transport: ${name}`, { timeout: 60_000 }, () => {
    let world: TransportWorld
    let members: Member[]

    beforeEach(async () => {
      world = await makeWorld()
      members = []
    })

    afterEach(async () => {
      for (const member of members) member.calling(() => void member.transport.stop())
      await Promise.all(members.map(member => during(world.settle, member.transport.stop(), 'a stop')))
      await world.end()
      for (const member of members) expect(member.violations).toEqual([])
    })

    async function join(init: Partial<TransportInit> = {}): Promise<Member> {
      const member = new Member(await world.make({ ...DEFAULTS, ...init }))
      members.push(member)
      await during(world.settle, member.start(), 'a start')
      return member
    }

    const connect = (from: Member, to: Member) => during(world.settle, from.reach(to), 'a connect')

    async function pair(): Promise<[Member, Member]> {
      const a = await join()
      const b = await join()
      await connect(a, b)
      await world.settle(() => a.isUp(b) && b.isUp(a), 'both up')
      return [a, b]
    }

    test('4: a frame keeps its bytes while others are released, and later ones arrive', async () => {
      const [a, b] = await pair()
      await exchange(world, a, b, 24)
      const isKept = (_: Uint8Array, place: number): boolean => place % 5 === 0
      const kept = [...a.frames(b, 'data'), ...b.frames(a, 'data')].filter(isKept)
      const copies = kept.map(frame => Buffer.from(frame))
      for (const frame of a.frames(b, 'data')) if (!kept.includes(frame)) release(frame)
      for (const frame of b.frames(a, 'data')) if (!kept.includes(frame)) release(frame)
      await exchange(world, a, b, 24)
      expect(copies.map((copy, i) => copy.compare(kept[i]!))).toEqual(copies.map(() => 0))
    })

    test('5: connect resolves with the id of the peer, and each side gets one onUp', async () => {
      const a = await join()
      const b = await join()
      expect(await connect(a, b)).toBe(b.id)
      expect(a.isUp(b)).toBe(true)
      await world.settle(() => b.isUp(a), 'the listener is up')
      expect([a.history(b), b.history(a)]).toEqual([['up'], ['up']])
    })

    test('5: another connect from either side changes nothing', async () => {
      const [a, b] = await pair()
      for (let i = 0; i < 3; i++) {
        expect(await connect(a, b)).toBe(b.id)
        expect(await connect(b, a)).toBe(a.id)
      }
      expect([a.history(b), b.history(a)]).toEqual([['up'], ['up']])
      await exchange(world, a, b, 20)
    })

    test('5: many connects at the same time make one link', async () => {
      const a = await join()
      const b = await join()
      const connects = Promise.all(Array.from({ length: 10 }, () => a.reach(b)))
      const ids = await during(world.settle, connects, 'ten connects')
      expect(new Set(ids)).toEqual(new Set([b.id]))
      await world.settle(() => b.isUp(a), 'the listener is up')
      expect([a.history(b), b.history(a)]).toEqual([['up'], ['up']])
    })

    test('5: connect to an address of this member resolves with self and makes no link', async () => {
      const a = await join()
      expect(await connect(a, a)).toBe(a.id)
      expect(a.events).toEqual([])
    })

    test('5: connect to an address at which no process listens rejects with NobodyListens', async () => {
      const a = await join()
      const dial = during(world.settle, a.connect(await world.deadAddress()), 'a dial to nobody')
      await expect(dial).rejects.toBeInstanceOf(ConnectionRefused)
    })

    test('5: connect to an address that neither answers nor refuses rejects with NoAnswer', async () => {
      const a = await join()
      const dial = during(world.settle, a.connect(await world.silentAddress()), 'a dial into silence')
      await expect(dial).rejects.toBeInstanceOf(ConnectTimeout)
    })

    test('5: connect to an invalid address rejects', async () => {
      const a = await join()
      for (const address of ['', 'x', '127.0.0.1', '127.0.0.1:0', '127.0.0.1:65536', '::1:80', '[::1]', '/ip4/1.1.1.1'])
        await refused(world, a, address)
    })

    test('1: two members that dial each other at the same time get one link, which stays up', async () => {
      for (let i = 0; i < 20; i++) {
        const a = await join()
        const b = await join()
        const ids = Promise.all([a.reach(b), b.reach(a)])
        expect(await during(world.settle, ids, 'both connects')).toEqual([b.id, a.id])
        await world.settle(() => a.isUp(b) && b.isUp(a), 'both up')
        await exchange(world, a, b, 3)
        expect([a.history(b), b.history(a)]).toEqual([['up'], ['up']])
      }
    })

    test('1: five members that all dial each other at once get ten links, which stay up', async () => {
      const five = [await join(), await join(), await join(), await join(), await join()]
      const pairs = five.flatMap(from => five.filter(to => to !== from).map(to => ({ from, to })))
      await during(world.settle, Promise.all(pairs.map(({ from, to }) => from.reach(to))), 'all connects')
      await world.settle(() => pairs.every(({ from, to }) => from.isUp(to)), 'all up')
      for (const { from, to } of pairs) await exchange(world, from, to, 2)
      for (const { from, to } of pairs) expect(from.history(to)).toEqual(['up'])
    })

    test('2: frames of every size arrive whole, in order and once, in both directions on both lanes', async () => {
      const [a, b] = await pair()
      await exchange(world, a, b, 300)
    })

    test('2: the largest frame arrives, and send throws if a frame has one byte more', async () => {
      const [a, b] = await pair()
      const largest = patterned(FRAME_BYTES_MAX, 7)
      expect(a.send(b, 'bulk', largest)).toBe(true)
      await world.settle(() => b.frames(a, 'bulk').length === 1, 'the largest frame')
      expect(Buffer.compare(b.frames(a, 'bulk')[0]!, largest)).toBe(0)
      expect(() => a.send(b, 'bulk', new Uint8Array(FRAME_BYTES_MAX + 1))).toThrow(/invariant/)
    })

    test('2: large frames on the bulk lane do not delay frames on the data lane', async () => {
      const [a, b] = await pair()
      const large = patterned(3_000_000, 1)
      let accepted = 0
      while (accepted < 10 && a.send(b, 'bulk', large)) accepted++
      expect(accepted).toBeGreaterThanOrEqual(2)
      expect(a.send(b, 'data', patterned(10, 2))).toBe(true)
      await world.settle(() => b.frames(a, 'data').length === 1, 'the small frame')
      expect(b.frames(a, 'bulk').length).toBeLessThan(accepted)
      await world.settle(() => b.frames(a, 'bulk').length === accepted, 'the large frames')
      for (const frame of b.frames(a, 'bulk')) expect(Buffer.compare(frame, large)).toBe(0)
    })

    test('3: send returns false without a link', async () => {
      const a = await join()
      const b = await join()
      for (const lane of LANES) expect(a.send(b, lane, patterned(1, 1))).toBe(false)
      expect(a.transport.send('nobody', 'data', patterned(1, 1))).toBe(false)
    })

    test('3: send returns false until a full budget has drained, and exactly the accepted frames arrive', async () => {
      const [a, b] = await pair()
      for (const lane of LANES) {
        let sent = 0
        for (let round = 0; round < 3; round++) {
          const drainsBefore = a.drains(b, lane)
          let isFull = false
          for (let i = 0; i < 2_000 && !isFull; i++) {
            if (a.send(b, lane, numbered(sent, 100_000))) sent++
            else isFull = true
          }
          expect(isFull).toBe(true)
          await world.settle(() => a.drains(b, lane) > drainsBefore, `drain ${round} of ${lane}`)
        }
        await world.settle(() => b.frames(a, lane).length >= sent, `all frames of ${lane}`)
        expect(b.frames(a, lane).map(number)).toEqual(Array.from({ length: sent }, (_, i) => i))
      }
    })

    test('4: the transport does not change a frame after it has delivered it', async () => {
      const [a, b] = await pair()
      for (let i = 0; i < 50; i++) a.send(b, 'data', numbered(i, 100 + i))
      await world.settle(() => b.frames(a, 'data').length === 50, 'fifty frames')
      for (const frame of b.frames(a, 'data')) frame.fill(0xff, 4)
      await exchange(world, b, a, 20)
      expect(b.frames(a, 'data').slice(0, 50).map(number)).toEqual(Array.from({ length: 50 }, (_, i) => i))
    })

    test('6: close closes the link on both sides, and either side may connect again', async () => {
      const [a, b] = await pair()
      for (let round = 1; round <= 6; round++) {
        const [closer, peer] = round % 2 === 0 ? [a, b] : [b, a]
        const [dialer, listener] = round % 3 === 0 ? [a, b] : [b, a]
        closer.close(peer)
        expect(closer.send(peer, 'data', patterned(1, 1))).toBe(false)
        await world.settle(() => !a.isUp(b) && !b.isUp(a), `both down in round ${round}`)
        expect(await connect(dialer, listener)).toBe(listener.id)
        await world.settle(() => a.isUp(b) && b.isUp(a), `both up in round ${round}`)
        await exchange(world, a, b, 5)
      }
      expect([a.history(b).length, b.history(a).length]).toEqual([13, 13])
    })

    test('6: connect in the same turn as close makes a new link', async () => {
      const [a, b] = await pair()
      for (let round = 0; round < 5; round++) {
        a.close(b)
        expect(await connect(a, b)).toBe(b.id)
        await world.settle(() => a.isUp(b) && b.isUp(a), 'both up again')
      }
      await exchange(world, a, b, 5)
      await world.settle(() => b.history(a).length === a.history(b).length, 'as many links on both sides')
    })

    test('6: close does nothing if the peer has no link', async () => {
      const a = await join()
      const b = await join()
      a.close(b)
      a.transport.close('nobody', 'test')
      await connect(a, b)
      expect(a.history(b)).toEqual(['up'])
    })

    test('2: frames of an old link never arrive on a new one', async () => {
      const [a, b] = await pair()
      for (let generation = 0; generation < 8; generation++) {
        for (const lane of LANES) for (let i = 0; i < 20; i++) a.send(b, lane, numbered(generation, 150_000))
        const [closer, peer] = generation % 2 === 0 ? [a, b] : [b, a]
        closer.close(peer)
        // The member that has closed the link dials at once. The peer may not know of the close yet.
        await connect(closer, peer)
        // Both have to know the new link. Otherwise the next round closes one that has gone already.
        const changes = 2 * generation + 3
        await world.settle(
          () => b.history(a).length === changes && a.history(b).length === changes,
          `link ${generation + 1}`
        )
        b.markGeneration(a, generation + 1)
      }
      for (const { generation, frame } of b.framesByGeneration(a)) expect(number(frame)).toBe(generation)
    })

    test('8: a peer with another secret, with none, or of another mesh is refused in both directions', async () => {
      const insider = await join()
      const outsiders = [
        await join({ secrets: [OTHER_SECRET] }),
        await join({ secrets: [] }),
        await join({ mesh: 'another mesh' }),
        await join({ mesh: 'another mesh', secrets: [] })
      ]
      for (const outsider of outsiders) {
        await refused(world, outsider, insider.address, AUTH_FAILED)
        await refused(world, insider, outsider.address, AUTH_FAILED)
      }
      for (const member of members) expect(member.events).toEqual([])
      // Only the dialled side gets onAuthFailure.
      await world.settle(() => insider.authFailures === 4, 'the insider knows of four authentication failures')
      expect(outsiders.map(outsider => outsider.authFailures)).toEqual([1, 1, 1, 1])
      const friend = await join()
      expect(await connect(friend, insider)).toBe(insider.id)
    })

    test('8: members without a secret can connect if their meshes have the same name', async () => {
      const a = await join({ secrets: [] })
      const b = await join({ secrets: [] })
      const c = await join({ secrets: [], mesh: 'b' })
      expect(await connect(a, b)).toBe(b.id)
      await refused(world, a, c.address)
      await refused(world, c, a.address)
    })

    test('8: a member with the old and the new secret can connect to members with one of them', async () => {
      const withOld = await join({ secrets: [SECRET] })
      const withBoth = await join({ secrets: [OTHER_SECRET, SECRET] })
      const withNew = await join({ secrets: [OTHER_SECRET] })
      expect(await connect(withOld, withBoth)).toBe(withBoth.id)
      expect(await connect(withBoth, withNew)).toBe(withNew.id)
      expect(await connect(withNew, withBoth)).toBe(withBoth.id)
      await refused(world, withOld, withNew.address)
    })

    describe('through a relay', () => {
      /** Two members without a link, each linked to the third. */
      async function apart(): Promise<[Member, Member, Member]> {
        const a = await join()
        const b = await join({ listen: false })
        const relay = await join()
        await connect(a, relay)
        await connect(b, relay)
        await world.settle(() => relay.isUp(a) && relay.isUp(b), 'both are linked to the third')
        return [a, b, relay]
      }

      async function pairThrough(): Promise<[Member, Member, Member]> {
        const [a, b, relay] = await apart()
        await during(world.settle, a.connectThrough(relay, b), 'a connect')
        await world.settle(() => a.isUp(b) && b.isUp(a), 'both up')
        return [a, b, relay]
      }

      test('9: two members get one link, which carries frames of every size, and both know the relay', async () => {
        const [a, b, relay] = await pairThrough()
        expect([a.relays.get(b.id), b.relays.get(a.id)]).toEqual([relay.id, relay.id])
        expect([a.relays.get(relay.id), relay.relays.get(a.id)]).toEqual([undefined, undefined])
        await exchange(world, a, b, 60)
        await during(world.settle, b.connectThrough(relay, a), 'another connect')
        expect([a.history(b), b.history(a)]).toEqual([['up'], ['up']])
      })

      test('9: both ends may ask for the link at the same time', async () => {
        const [a, b, relay] = await apart()
        const both = Promise.all([a.connectThrough(relay, b), b.connectThrough(relay, a)])
        await during(world.settle, both, 'both connects')
        await world.settle(() => a.isUp(b) && b.isUp(a), 'both up')
        await exchange(world, a, b, 5)
        expect([a.history(b), b.history(a)]).toEqual([['up'], ['up']])
      })

      test('9: a full lane waits for a slow path, and exactly the accepted frames arrive', async () => {
        const [a, b] = await pairThrough()
        let sent = 0
        for (let round = 0; round < 2; round++) {
          while (a.send(b, 'bulk', numbered(sent, 100_000))) sent++
          await world.settle(() => a.drains(b, 'bulk') > round, 'a drain')
        }
        await world.settle(() => b.frames(a, 'bulk').length >= sent, 'all frames')
        expect(b.frames(a, 'bulk').map(number)).toEqual(Array.from({ length: sent }, (_, i) => i))
      })

      test('9: connect to the address makes a direct link in place of the relayed one', async () => {
        const [a, b, relay] = await pairThrough()
        expect(await connect(b, a)).toBe(a.id)
        await world.settle(() => a.history(b).length === 3 && b.history(a).length === 3, 'both have a new link')
        expect([a.relays.get(b.id), b.relays.get(a.id)]).toEqual([undefined, undefined])
        await during(world.settle, relay.stop(), 'the stop of the relay')
        await world.settle(() => !a.isUp(relay) && !b.isUp(relay), 'the relay is down')
        await exchange(world, a, b, 5)
        expect(a.history(b)).toEqual(['up', 'down', 'up'])
      })

      test('9: the link closes with the links that carry it', async () => {
        const [a, b, relay] = await pairThrough()
        relay.close(a)
        await world.settle(() => !a.isUp(b) && !b.isUp(a), 'both down')
        expect(relay.isUp(b)).toBe(true)
      })

      test('9: a member that is not linked to both ends, or only through another relay, passes nothing on', async () => {
        const [a, b, relay] = await pairThrough()
        const far = await join()
        const outsider = await join({ secrets: [OTHER_SECRET] })
        await connect(b, far)
        await world.settle(() => b.isUp(far), 'the far one is linked to one end')
        const attempts: [Member, Member, Member][] = [
          [a, relay, far],
          [a, b, far],
          [far, b, a],
          [a, a, far],
          [outsider, relay, a]
        ]
        for (const [from, through, to] of attempts)
          await expect(during(world.settle, from.connectThrough(through, to), 'a refusal')).rejects.toThrow(/./)
        expect([far.history(a), a.history(far), outsider.events]).toEqual([[], [], []])
      })

      test('9: a peer with another secret is refused, even if the relay knows both', async () => {
        const old = await join()
        const both = await join({ secrets: [OTHER_SECRET, SECRET] })
        const renewed = await join({ secrets: [OTHER_SECRET] })
        await connect(old, both)
        await connect(renewed, both)
        await world.settle(() => both.isUp(old) && both.isUp(renewed), 'the relay is linked to both')
        await expect(during(world.settle, old.connectThrough(both, renewed), 'a refusal')).rejects.toThrow(AUTH_FAILED)
        expect([old.history(renewed), renewed.history(old)]).toEqual([[], []])
      })
    })

    test('start: a member that does not listen has no address and can dial', async () => {
      const a = await join()
      const b = await join({ listen: false })
      expect(b.addresses).toEqual([])
      expect(await connect(b, a)).toBe(a.id)
      await world.settle(() => a.isUp(b), 'the listener is up')
      await exchange(world, a, b, 10)
    })

    test('stop: accepted frames arrive, the peers get onDown, and the stopped member gets no more events', async () => {
      const [a, b] = await pair()
      const c = await join()
      await connect(c, a)
      await world.settle(() => a.isUp(c), 'the third is up')
      for (let i = 0; i < 20; i++) expect(a.send(b, 'data', numbered(i, 5_000))).toBe(true)
      // The onDown of this close would come after the stop, so it must not come at all.
      a.close(c)
      const eventsBefore = a.events.length
      await during(world.settle, a.stop(), 'the stop')
      await world.settle(() => !b.isUp(a) && !c.isUp(a), 'both peers down')
      expect(b.frames(a, 'data').map(number)).toEqual(Array.from({ length: 20 }, (_, i) => i))
      expect(a.events.length).toBe(eventsBefore)
      expect(a.send(b, 'data', patterned(1, 1))).toBe(false)
      await refused(world, a, b.address)
      await refused(world, b, a.address)
      await during(world.settle, a.stop(), 'a second stop')
    })

    test('stop: a connect that still waits settles', async () => {
      const a = await join()
      const b = await join()
      const outcome = a.connect(b.address).then(
        () => 'resolved',
        () => 'rejected'
      )
      await during(world.settle, a.stop(), 'the stop')
      expect(['resolved', 'rejected']).toContain(await during(world.settle, outcome, 'the connect'))
      expect(a.events).toEqual([])
    })
  })
}

type Recorded =
  | { kind: 'up'; peer: PeerId }
  | { kind: 'down'; peer: PeerId }
  | { kind: 'drain'; peer: PeerId; lane: Lane }
  | { kind: 'frame'; peer: PeerId; lane: Lane; frame: Uint8Array; generation: number }

/** A transport under test with all its events. It notes violations of the guarantees 1 and 7 when they happen. */
class Member implements LinkEvents {
  readonly transport: Transport
  readonly events: Recorded[] = []
  authFailures = 0
  readonly violations: string[] = []
  /** The relay of each link, as its last onUp has named it. */
  readonly relays = new Map<PeerId, PeerId | undefined>()
  addresses: readonly Address[] = []
  readonly #up = new Set<PeerId>()
  readonly #generations = new Map<PeerId, number>()
  #calls = 0
  #stopped = false

  constructor(transport: Transport) {
    this.transport = transport
  }

  get id(): PeerId {
    return this.transport.self
  }

  get address(): Address {
    return this.addresses[0] ?? 'this member does not listen'
  }

  async start(): Promise<void> {
    this.addresses = await this.calling(() => this.transport.start(this))
  }

  connect(address: Address): Promise<PeerId> {
    return this.calling(() => this.transport.connect(address))
  }

  /** Dials until the other member answers. On a busy machine, many handshakes at once may take longer than a dial may. */
  async reach(to: Member): Promise<PeerId> {
    for (;;) {
      const found = await this.connect(to.address).catch((error: unknown) => {
        if (!(error instanceof ConnectTimeout)) throw error
      })
      if (found !== undefined) return found
    }
  }

  connectThrough(relay: Member, peer: Member): Promise<void> {
    return this.calling(() => this.transport.connectThrough(relay.id, peer.id))
  }

  /** Overwrites the memory of each frame that the transport must have copied (guarantee 4). */
  send(to: Member, lane: Lane, frame: Uint8Array): boolean {
    const memory = new Uint8Array(frame)
    const isTaken = this.calling(() => this.transport.send(to.id, lane, memory))
    if (isTaken) memory.fill(0xee)
    return isTaken
  }

  close(peer: Member): void {
    this.calling(() => this.transport.close(peer.id, 'test'))
  }

  stop(): Promise<void> {
    this.#stopped = true
    return this.calling(() => this.transport.stop())
  }

  calling<T>(call: () => T): T {
    this.#calls++
    try {
      return call()
    } finally {
      this.#calls--
    }
  }

  isUp(peer: Member): boolean {
    return this.#up.has(peer.id)
  }

  history(peer: Member): readonly string[] {
    return this.events.flatMap(event =>
      event.peer === peer.id && (event.kind === 'up' || event.kind === 'down') ? [event.kind] : []
    )
  }

  frames(peer: Member, lane: Lane): readonly Uint8Array[] {
    return this.events.flatMap(event =>
      event.kind === 'frame' && event.peer === peer.id && event.lane === lane ? [event.frame] : []
    )
  }

  framesByGeneration(peer: Member): readonly { generation: number; frame: Uint8Array }[] {
    return this.events.flatMap(event => (event.kind === 'frame' && event.peer === peer.id ? [event] : []))
  }

  /** Frames that arrive from now on belong to this generation. */
  markGeneration(peer: Member, generation: number): void {
    this.#generations.set(peer.id, generation)
  }

  drains(peer: Member, lane: Lane): number {
    return this.events.filter(event => event.kind === 'drain' && event.peer === peer.id && event.lane === lane).length
  }

  onUp(peer: PeerId, relay?: PeerId): void {
    this.relays.set(peer, relay)
    if (this.#up.has(peer)) this.#violated(`onUp twice for ${peer}`)
    if (peer === this.id) this.#violated('a link to itself')
    this.#up.add(peer)
    this.#record({ kind: 'up', peer })
  }

  onDown(peer: PeerId, reason: string): void {
    if (!this.#up.delete(peer)) this.#violated(`onDown without onUp for ${peer}`)
    if (reason === '') this.#violated('onDown without a reason')
    // The next link may exist already. This member does not know it yet, so the frame would belong to the closed one.
    if (this.transport.send(peer, 'data', patterned(1, 1))) this.#violated(`a frame for ${peer} taken before its onUp`)
    this.#record({ kind: 'down', peer })
  }

  onFrame(peer: PeerId, lane: Lane, frame: Uint8Array): void {
    if (!this.#up.has(peer)) this.#violated(`a frame of ${peer} without a link`)
    this.#record({ kind: 'frame', peer, lane, frame, generation: this.#generations.get(peer) ?? 0 })
  }

  onDrain(peer: PeerId, lane: Lane): void {
    if (!this.#up.has(peer)) this.#violated(`a drain of ${peer} without a link`)
    this.#record({ kind: 'drain', peer, lane })
  }

  onAuthFailure(host: string): void {
    if (host === '') this.#violated('onAuthFailure without a host')
    if (this.#stopped) this.#violated('onAuthFailure after stop')
    this.authFailures++
  }

  #record(event: Recorded): void {
    if (this.#calls > 0) this.#violated(`${event.kind} from inside a call`)
    if (this.#stopped) this.#violated(`${event.kind} after stop`)
    this.events.push(event)
  }

  #violated(description: string): void {
    this.violations.push(description)
  }
}

async function refused(
  world: TransportWorld,
  from: Member,
  address: Address,
  message: string | RegExp = /./
): Promise<void> {
  const startMs = world.nowMs()
  await expect(during(world.settle, from.connect(address), 'a refusal'), address).rejects.toThrow(message)
  expect(world.nowMs() - startMs).toBeLessThanOrEqual(DIAL_STEP_MS_MAX)
}

/** Sends frames of many sizes in both directions and on both lanes, and compares all bytes. */
async function exchange(world: TransportWorld, a: Member, b: Member, count: number): Promise<void> {
  for (const lane of LANES) {
    for (const [from, to] of [
      [a, b],
      [b, a]
    ] as const) {
      const before = to.frames(from, lane).length
      const sent: Uint8Array[] = []
      for (let i = 0; i < count; i++) {
        const frame = patterned(SIZES[i % SIZES.length]! + (i % 3), i)
        if (!from.send(to, lane, frame)) break
        sent.push(frame)
      }
      await world.settle(() => to.frames(from, lane).length >= before + sent.length, `${count} frames of ${lane}`)
      const received = to.frames(from, lane).slice(before)
      expect(sent.length).toBeGreaterThan(0)
      expect(received.length).toBe(sent.length)
      for (const [i, frame] of received.entries()) expect(Buffer.compare(frame, sent[i]!), `frame ${i}`).toBe(0)
    }
  }
}

const SIZES = [0, 1, 3, 100, 1_000, 12, 65_500, 4, 70_000, 16_384, 250_000, 2]

function patterned(bytes: number, seed: number): Uint8Array {
  const frame = new Uint8Array(bytes)
  for (let i = 0; i < bytes; i += 97) frame[i] = (seed * 31 + i) & 0xff
  return frame
}

function numbered(value: number, bytes: number): Uint8Array {
  const frame = Buffer.alloc(bytes)
  frame.writeUInt32BE(value)
  return frame
}

function number(frame: Uint8Array): number {
  return Buffer.from(frame.buffer, frame.byteOffset, frame.byteLength).readUInt32BE()
}
