import { execFile } from 'node:child_process'
import dns from 'node:dns'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { Stream } from '@libp2p/interface'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { FrameStream } from '../../lib/adapters/libp2p/frame-stream.ts'
import { admitDialer, GREETING_BYTES, greetingWith, PUBLIC_KEY_BYTES } from '../../lib/adapters/libp2p/handshake.ts'
import {
  type AgreementMessage,
  decodeAgreementMessage,
  encodeAgreementMessage
} from '../../lib/adapters/libp2p/links.ts'
import { lanesOf, WINDOW_BYTES } from '../../lib/adapters/libp2p/muxer.ts'
import { meshNode } from '../../lib/adapters/libp2p/node.ts'
import { Libp2pPubSub } from '../../lib/adapters/libp2p/pubsub.ts'
import { RELAY_PROTOCOL, RELAYED_STREAMS_MAX } from '../../lib/adapters/libp2p/relay.ts'
import { read } from '../../lib/adapters/libp2p/steps.ts'
import { StreamSocket } from '../../lib/adapters/libp2p/stream-socket.ts'
import { Tcp } from '../../lib/adapters/libp2p/tcp.ts'
import { libp2pAdapters } from '../../lib/adapters/libp2p/transport.ts'
import { meshKeys } from '../../lib/adapters/mesh-keys.ts'
import { parseAddress } from '../../lib/base/ports/address.ts'
import { type Address, ConnectTimeout, DIAL_STEP_MS_MAX, type LinkEvents } from '../../lib/base/ports/transport.ts'
import * as attacker from './attacker.ts'
import { freezingProxy } from './freezing-proxy.ts'
import { freeAddress, throwingLog } from './libp2p-world.ts'
import { listenOnLoopback } from './loopback.ts'
import { settleInRealTime as settle } from './settle.ts'

/** Problems that only the real network has: frozen sockets, peers that break the protocol, ports and processes. */
const KEYS = await meshKeys('real', [])
const cleanups: (() => Promise<unknown> | unknown)[] = []

afterEach(async () => {
  for (const end of cleanups.splice(0).reverse()) await end()
})

class RecordedEvents implements LinkEvents {
  readonly ups: string[] = []
  readonly history: string[] = []
  frames = 0
  readonly byteCounts: number[] = []
  onUp(peer: string): void {
    this.ups.push(peer)
    this.history.push('up')
  }
  onDown(_peer: string, reason: string): void {
    this.history.push(`down: ${reason}`)
  }
  onFrame(): void {
    this.frames++
  }
  onBytes(_peer: string, count: number): void {
    this.byteCounts.push(count)
  }
  onDrain(): void {}
}

async function member(listen = '127.0.0.1:0') {
  const { transport, pubsub } = await libp2pAdapters({ keys: KEYS, listen, log: throwingLog })
  cleanups.push(() => transport.stop())
  const events = new RecordedEvents()
  const [address] = await transport.start(events)
  return { transport, pubsub, events, address: address! }
}

test.each([
  ['EAI_AGAIN', true],
  ['ENOTFOUND', false]
])('a host name that fails with %s may have a member: %s', async (code, mayHaveMember) => {
  const { transport } = await member()
  const fail = (_name: string, _options: unknown, done: (error: Error) => void) =>
    process.nextTick(done, Object.assign(new Error('getaddrinfo'), { code }))
  const lookup = vi.spyOn(dns, 'lookup').mockImplementation(fail as never)
  cleanups.push(() => lookup.mockRestore())
  const error = await transport.connect('cache.invalid:7700').catch((error: unknown) => error)
  expect([String(error), error instanceof ConnectTimeout]).toEqual([expect.stringContaining(code), mayHaveMember])
})

test('the dials to one host share a lookup while it runs, so that those of the application need not wait', async () => {
  const { transport } = await member()
  const fail = (_name: string, _options: unknown, done: (error: Error) => void) => setImmediate(done, new Error('no'))
  const lookup = vi.spyOn(dns, 'lookup').mockImplementation(fail as never)
  cleanups.push(() => lookup.mockRestore())
  for (const round of [1, 2]) {
    await Promise.allSettled([7700, 7701, 7702].map(port => transport.connect(`cache.invalid:${port}`)))
    expect(lookup).toHaveBeenCalledTimes(round)
  }
})

test.each([
  [['127.0.0.1', '127.0.0.2'], 2],
  [['127.0.0.1', '127.0.0.1', '::1'], 0]
])('a name with the addresses %j has %i machines to dial', async (ips, count) => {
  const { transport, address } = await member()
  const found = ips.map(ip => ({ address: ip, family: ip.includes(':') ? 6 : 4 }))
  const answer = (_name: string, _options: unknown, done: () => void) => process.nextTick(done, null, found)
  const lookup = vi.spyOn(dns, 'lookup').mockImplementation(answer as never)
  cleanups.push(() => lookup.mockRestore())
  const at = (host: string) => address.replace('127.0.0.1', host)
  expect(await transport.connect(at('shop'))).toBe(transport.self)
  expect(transport.addressesBehind?.(at('shop'))).toEqual(ips.slice(0, count).map(at))
})

describe('links', () => {
  test('a peer that connects again replaces its old link, even if that looks alive', async () => {
    const a = await member()
    const b = await member()
    const proxy = await proxyTo(a.address)
    await b.transport.connect(proxy.address)
    await settle(() => a.events.history.length === 1, 'up')
    proxy.freeze()
    b.transport.close(a.transport.self, 'test')
    await settle(() => b.events.history.length === 2, 'b is down')
    expect(a.events.history).toEqual(['up'])
    await b.transport.connect(a.address)
    await settle(() => a.events.history.length === 3, 'a has replaced the link')
    expect(a.events.history).toEqual(['up', 'down: the peer has opened a newer link', 'up'])
    expect(a.transport.send(b.transport.self, 'data', new Uint8Array(3))).toBe(true)
    await settle(() => b.events.frames === 1, 'a frame on the new link')
  })

  test('the bytes of a large frame are reported before it is whole', async () => {
    const a = await member()
    const b = await member()
    await b.transport.connect(a.address)
    // Bytes that overtake the agreement belong to no link yet, and are not reported.
    await settle(() => a.events.history.length === 1, 'the link at a')
    b.transport.send(a.transport.self, 'bulk', new Uint8Array(1_000_000))
    await settle(() => a.events.frames === 1, 'the frame')
    expect(Math.max(...a.events.byteCounts)).toBeLessThan(1_000_000)
    expect(a.events.byteCounts.reduce((sum, count) => sum + count)).toBeGreaterThan(1_000_000)
  })

  test('a dial with the option anew does not wait for an earlier dial that hangs', async () => {
    const a = await member()
    const b = await member()
    const proxy = await proxyTo(a.address)
    proxy.freeze()
    const hanging = b.transport.connect(proxy.address).catch((error: Error) => error.message)
    await settle(() => proxy.sockets.length === 2, 'the first dial hangs')
    // Its first bytes may not have reached the proxy yet.
    proxy.sockets[0]!.pause()
    proxy.freeze(false)
    expect(await b.transport.connect(proxy.address, { anew: true })).toBe(a.transport.self)
    expect(await hanging).toBe('no answer in time')
    expect(b.events.history).toEqual(['up'])
    await settle(() => a.events.history.length === 1, 'up')
    expect(await b.transport.connect(proxy.address)).toBe(a.transport.self)
    expect(a.events.history).toEqual(['up'])
  })

  test('a dial with the option anew needs an answer of a linked peer, and leaves its link as it is', async () => {
    const a = await member()
    const b = await member()
    const proxy = await proxyTo(a.address)
    await b.transport.connect(proxy.address)
    expect(await b.transport.connect(proxy.address, { anew: true })).toBe(a.transport.self)
    expect(proxy.sockets).toHaveLength(4)
    expect([a.events.history, b.events.history]).toEqual([['up'], ['up']])
  })

  test('a slow dial makes its link, although a later dial has begun', async () => {
    const a = await member()
    const b = await member()
    const slow = b.transport.connect(a.address)
    const later = b.transport.connect(a.address, { anew: true })
    expect(await Promise.all([slow, later])).toEqual([a.transport.self, a.transport.self])
    expect(b.events.history).toEqual(['up'])
  })

  test('a dial makes its link on a path where it takes longer than one step may', async () => {
    const a = await member()
    const b = await member()
    const [host, port] = a.address.split(':')
    const { address, end } = await listenOnLoopback(near => {
      const far = connect(Number(port), host)
      // Each answer of the listener takes half of the time for a step.
      far.on('data', bytes => void sleep(DIAL_STEP_MS_MAX / 2).then(() => near.write(bytes)))
      near.pipe(far)
      for (const socket of [near, far]) cleanups.push(() => socket.destroy())
      for (const socket of [near, far]) socket.on('error', () => {})
    })
    cleanups.push(end)
    expect(await b.transport.connect(`${address.host}:${address.port}`)).toBe(a.transport.self)
  })

  test('a dial gets no answer from a peer that proves itself and never agrees on a link', async () => {
    const a = await member()
    const { tcp } = await rawPeer()
    await expect(a.transport.connect(`127.0.0.1:${await tcp.listen('127.0.0.1', 0)}`)).rejects.toThrow(ConnectTimeout)
  })

  test('a frame over the limit closes the link and is not delivered', async () => {
    const a = await member()
    const { connection } = await linkedRawPeer(a)
    await settle(() => a.events.history.length === 1, 'up')
    lanesOf(connection).data.send(Uint8Array.of(0xff, 0xff, 0xff, 0xff, 1, 2, 3))
    await settle(() => a.events.history.length === 2, 'down')
    expect(a.events.history[1]).toMatch(/over the limit/)
    expect(a.events.frames).toBe(0)
  })

  test.each(['smaller', 'larger'] as const)(
    'a peer with a %s id gets no link by a wrong message, or by none',
    async id => {
      const { member: a, dial } = await memberAndRawPeer(id)
      const outOfTurn = encodeAgreementMessage({ kind: id === 'smaller' ? 'accept' : 'demand', offer: 1 })
      const otherOffer = encodeAgreementMessage({ kind: 'accept', offer: 99 })
      for (const frame of [Uint8Array.of(1, 2, 3), new Uint8Array(200), outOfTurn, otherOffer, undefined]) {
        const { connection, data } = await dial()
        if (frame !== undefined) data.send(frame)
        await settle(() => connection.status !== 'open', 'the connection is closed')
      }
      expect(a.events.history).toEqual([])
    }
  )

  test('a link gives way to a later demand, but neither to an offer nor to a demand that comes late', async () => {
    const { member: a, dial } = await memberAndRawPeer('smaller')
    const answerTo = async (message: AgreementMessage) => {
      const { data, messages } = await dial()
      data.send(encodeAgreementMessage(message))
      await settle(() => messages.length === 1, 'the answer')
      return messages[0]!.kind
    }
    expect(await answerTo({ kind: 'offer', offer: 2 })).toBe('accept')
    expect(await answerTo({ kind: 'demand', offer: 1 })).toBe('refuse')
    expect(await answerTo({ kind: 'offer', offer: 3 })).toBe('refuse')
    expect(a.events.history).toEqual(['up'])
    expect(await answerTo({ kind: 'demand', offer: 4 })).toBe('accept')
    expect(a.events.history).toEqual(['up', 'down: the peer has opened a newer link', 'up'])
  })

  test('a connection that does not become the link is closed', async () => {
    const a = await member()
    const b = await member()
    const proxy = await proxyTo(a.address)
    await a.transport.connect(b.address)
    expect(await b.transport.connect(proxy.address)).toBe(a.transport.self)
    await settle(() => proxy.sockets.every(socket => socket.destroyed), 'the second connection is closed')
    expect(await b.transport.connect(proxy.address)).toBe(a.transport.self)
    expect([proxy.sockets.length, a.events.history, b.events.history]).toEqual([2, ['up'], ['up']])
  })

  test('a frame that overtakes the accept is delivered after onUp', async () => {
    const { member: a, dial } = await memberAndRawPeer('larger')
    const { connection, data, messages } = await dial()
    await settle(() => messages.length === 1, 'the demand')
    lanesOf(connection).bulk.send(Uint8Array.of(0, 0, 0, 1, 9))
    data.send(encodeAgreementMessage({ kind: 'accept', offer: messages[0]!.offer }))
    await settle(() => a.events.frames === 1, 'the frame')
    expect(a.events.history).toEqual(['up'])
  })

  test('a stop closes no lane while frames wait in the other one', async () => {
    const a = await member()
    const { node, connection } = await linkedRawPeer(a)
    await settle(() => a.events.history.length === 1, 'up')
    const { data, bulk } = lanesOf(connection)
    let bulkBytes = 0
    bulk.onBytes = bytes => {
      bulkBytes += bytes.byteLength
    }
    let bulkBytesAtEnd: number | undefined
    data.addEventListener('remoteCloseWrite', () => {
      bulkBytesAtEnd = bulkBytes
    })
    a.transport.send(node.libp2p.peerId.toString(), 'bulk', new Uint8Array(2 * WINDOW_BYTES))
    await a.transport.stop()
    await settle(() => connection.status !== 'open', 'the end')
    // On a busy machine, the deadline of the stop may cut the connection first.
    expect(bulkBytesAtEnd ?? Number.POSITIVE_INFINITY).toBeGreaterThan(2 * WINDOW_BYTES)
  })

  test('the link to a killed process goes down without an error in the log', async () => {
    const a = await member()
    const b = await member()
    const proxy = await proxyTo(a.address)
    await b.transport.connect(proxy.address)
    await settle(() => a.events.history.length === 1, 'up')
    proxy.cut()
    await settle(() => a.events.history.length === 2 && b.events.history.length === 2, 'both down')
  })
})

describe('gossip', () => {
  test('many members of one host all receive gossip, although they share an IP address', {
    tags: ['long']
  }, async () => {
    const hub = await member()
    const receivers = new Set<number>()
    for (let i = 0; i < 16; i++) {
      const spoke = await member()
      spoke.pubsub.subscribe('topic', () => receivers.add(i))
      await spoke.transport.connect(hub.address)
    }
    await settle(() => {
      hub.pubsub.publish('topic', new Uint8Array(10))
      return receivers.size === 16
    }, 'all sixteen receive gossip')
    // By now, gossipsub has given each peer a score for its address.
    receivers.clear()
    await settle(() => {
      hub.pubsub.publish('topic', new Uint8Array(10))
      return receivers.size === 16
    }, 'all sixteen still receive gossip')
  })

  test('a listener neither passes a message on nor offers it to its peers', async () => {
    const hub = await member()
    const received: string[] = []
    hub.pubsub.subscribe('topic', message => received.push(`hub: ${Buffer.from(message)}`))
    const spokes = await Promise.all(Array.from({ length: 8 }, () => member()))
    for (const [i, spoke] of spokes.entries()) {
      spoke.pubsub.subscribe('topic', message => received.push(`${i}: ${Buffer.from(message)}`))
      await spoke.transport.connect(hub.address)
    }
    await settle(() => {
      hub.pubsub.publish('topic', Buffer.from('hello'))
      return spokes.every((_, i) => received.includes(`${i}: hello`))
    }, 'all receive gossip of the hub')
    await settle(() => {
      spokes[0]!.pubsub.publish('topic', Buffer.from('news'))
      return received.includes('hub: news')
    }, 'the hub receives gossip')
    // gossipsub makes its offers with each heartbeat.
    await sleep(6_000)
    expect(new Set(received.filter(text => text.endsWith('news')))).toEqual(new Set(['hub: news']))
  })

  test('a peer receives gossip on a new link, although gossip for it was stuck on the old one', async () => {
    const a = await member()
    const b = await member()
    const received = new Set<string>()
    a.pubsub.subscribe('topic', message => received.add(Buffer.from(message).toString()))
    const publishUntilReceived = (text: string) =>
      settle(() => {
        b.pubsub.publish('topic', Buffer.from(text))
        return received.has(text)
      }, text)
    const proxy = await proxyTo(b.address)
    await a.transport.connect(proxy.address)
    await publishUntilReceived('a message on the old link')
    proxy.freeze()
    for (let bytes = 0; bytes < 2 * WINDOW_BYTES; bytes += 30_000) b.pubsub.publish('topic', new Uint8Array(30_000))
    a.transport.close(b.transport.self, 'test')
    await a.transport.connect(b.address)
    await settle(() => proxy.sockets.every(socket => socket.destroyed), 'both ends have given up the old connection')
    await publishUntilReceived('a message on the new link')
  })

  test('a peer receives gossip again after the stream to it has failed, even if the connection stays open', async () => {
    const dialer = await rawPeer()
    const listener = await rawPeer()
    const a = dialer.node
    const b = listener.node
    const connection = await dialer.connectTo(`127.0.0.1:${await listener.tcp.listen('127.0.0.1', 0)}`)
    const links = { up: () => [{ id: connection.remotePeer.toString(), connection }] }
    const from = new Libp2pPubSub(a, links, throwingLog)
    const to = new Libp2pPubSub(b, { up: () => [] }, throwingLog)
    const received = new Set<string>()
    to.subscribe('topic', message => received.add(Buffer.from(message).toString()))
    for (const pubsub of [from, to]) {
      pubsub.start()
      cleanups.push(() => pubsub.stop())
    }
    const publishUntilReceived = async (text: string) => {
      await settle(() => {
        from.publish('topic', Buffer.from(text))
        return received.has(text)
      }, text)
    }
    await publishUntilReceived('a message')
    const meshsub = connection.streams.filter(
      stream => stream.protocol.startsWith('/meshsub') && stream.direction === 'outbound'
    )
    expect(meshsub).toHaveLength(1)
    meshsub[0]!.abort(new Error('this test aborts it'))
    await publishUntilReceived('a message after the stream has failed')
    const { score } = b.gossip as unknown as { score: { deliveryRecords: { records: Map<string, unknown> } } }
    expect(score.deliveryRecords.records.size, 'notes that gossipsub keeps of deliveries').toBe(0)
    expect(b.gossip, 'notes that gossipsub keeps of senders').toHaveProperty('acceptFromWhitelist.size', 0)
    expect(await b.libp2p.peerStore.all(), 'peers that libp2p keeps').toEqual([])
    expect(b.gossip, 'messages that gossipsub keeps').toHaveProperty('mcache.size', 0)
  })
})

function tlsRecordTypes(bytes: Buffer): number[] {
  const types: number[] = []
  for (let at = 0; at + 5 <= bytes.length; at += 5 + bytes.readUInt16BE(at + 3)) types.push(bytes.readUInt8(at))
  return types
}

describe('unauthenticated peers', () => {
  test('silent connections do not keep a member out, and the oldest of them make room', async () => {
    const a = await member()
    const b = await member()
    const [host, port] = a.address.split(':')
    const silent = Array.from({ length: 400 }, () => connect(Number(port), host).on('error', () => {}))
    cleanups.push(() => {
      for (const socket of silent) socket.destroy()
    })
    const isClosed = silent.map(() => false)
    for (const [i, socket] of silent.entries()) {
      socket.resume().once('close', () => {
        isClosed[i] = true
      })
    }
    await settle(() => isClosed.filter(Boolean).length === 400 - 256, 'the places are taken')
    expect(isClosed.slice(0, 400 - 256)).not.toContain(false)
    expect(await b.transport.connect(a.address)).toBe(a.transport.self)
  })

  test('a flood of strangers does not displace a member that has greeted', async () => {
    const a = await member()
    const b = await member()
    const [host, port] = a.address.split(':')
    const open = () => connect(Number(port), host).on('error', () => {})
    // The member's handshake is held up after the greetings, until the strangers have displaced each other.
    const { address, end } = await listenOnLoopback(async near => {
      const far = open()
      near.on('error', () => {}).pipe(far)
      const answer = await read(far, GREETING_BYTES)
      const strangers = Array.from({ length: 300 }, () => open().resume())
      cleanups.push(() => [near, far, ...strangers].map(socket => socket.destroy()))
      await settle(() => strangers.some(socket => socket.destroyed), 'a stranger is displaced')
      near.write(answer)
      far.pipe(near)
    })
    cleanups.push(end)
    expect(await b.transport.connect(`${address.host}:${address.port}`)).toBe(a.transport.self)
  })

  test('a proxy reads nothing but the greetings', async () => {
    const a = await member()
    const b = await member()
    const [host, port] = a.address.split(':')
    const seen: Buffer[][] = [[], []]
    const { address, end } = await listenOnLoopback(near => {
      const far = connect(Number(port), host)
      for (const [i, socket] of [near, far].entries()) {
        socket.on('error', () => {}).on('data', bytes => seen[i]?.push(Buffer.from(bytes)))
        cleanups.push(() => socket.destroy())
      }
      near.pipe(far).pipe(near)
    })
    cleanups.push(end)
    await b.transport.connect(`${address.host}:${address.port}`)
    await settle(() => a.events.ups.length === 1, 'up')
    const text = Buffer.from('a secret of the application')
    a.transport.send(b.transport.self, 'data', text)
    b.transport.send(a.transport.self, 'bulk', text)
    await settle(() => a.events.frames + b.events.frames === 2, 'both frames')
    for (const chunks of seen) {
      const rest = Buffer.concat(chunks).subarray(GREETING_BYTES)
      // A hello, at most one record for old middleboxes, and then only encrypted records.
      expect(tlsRecordTypes(rest).join()).toMatch(/^22(,20)?(,23)+$/)
      expect(rest.includes(text)).toBe(false)
    }
  })

  test('an unauthenticated peer loses its connection if it is silent, or sends a byte now and then', async () => {
    const [host, port] = (await member()).address.split(':')
    const open = () =>
      connect(Number(port), host)
        .on('error', () => {})
        .resume()
    const silent = open()
    const slow = open()
    const bytes = [...greetingWith(KEYS)]
    const timer = setInterval(() => slow.write(Uint8Array.from(bytes.splice(0, 1))), 100)
    cleanups.push(() => clearInterval(timer))
    await settle(() => silent.destroyed && slow.destroyed, 'both are closed')
  })

  test('programs that are no members are refused, and nobody is warned of them', async () => {
    const a = await member()
    let authFailures = 0
    Object.assign(a.events, { onAuthFailure: () => authFailures++ })
    const [host, port] = a.address.split(':')
    const socket = connect(Number(port), host, () => socket.write('GET / HTTP/1.1\r\n\r\n'))
    await new Promise(resolve => socket.once('close', resolve).resume())
    expect(authFailures).toBe(0)
  })

  test('a replayed greeting is reported as a missing proof, and the dial of a member is not', async () => {
    const a = await member()
    const failures: string[] = []
    Object.assign(a.events, { onAuthFailure: (host: string, failure: string) => failures.push(`${host} ${failure}`) })
    await (await member()).transport.connect(a.address)
    const replay = () => attacker.greet(parseAddress(a.address), KEYS)
    await expect(attacker.tlsDialer(await replay(), { ecdhCurve: 'P-521' })).rejects.toThrow()
    const abandoned = await attacker.tlsDialer(await replay())
    abandoned.destroy()
    await settle(() => failures.length >= 2, 'both replays are reported')
    expect(failures).toEqual(['127.0.0.1 noProof', '127.0.0.1 noProof'])
  })

  test('a dial of an HTTP server says that the port is wrong', async () => {
    const a = await member()
    const server = createServer().listen(0, '127.0.0.1')
    cleanups.push(() => void server.close())
    await once(server, 'listening')
    const { port } = server.address() as AddressInfo
    await expect(a.transport.connect(`127.0.0.1:${port}`)).rejects.toThrow(/^another program listens there/)
  })
})

describe('relays', () => {
  test('a relay sees no plain text, and a changed byte closes the link', async () => {
    const a = await member()
    const b = await member()
    const relay = await member()
    await a.transport.connect(relay.address)
    await b.transport.connect(relay.address)
    await settle(() => relay.events.ups.length === 2, 'the relay is linked to both')
    const passed: Buffer[] = []
    let mustChange = false
    const write = StreamSocket.prototype._write
    vi.spyOn(StreamSocket.prototype, '_write').mockImplementation(function (this: StreamSocket, bytes, ...rest) {
      const copy = Buffer.from(bytes)
      passed.push(copy)
      // The second hop would change the byte back.
      if (mustChange) copy[copy.length - 1]! ^= 1
      mustChange = false
      write.call(this, copy, ...rest)
    })
    await a.transport.connectThrough(relay.transport.self, b.transport.self)
    a.transport.send(b.transport.self, 'data', Buffer.from('a secret of the application'))
    await settle(() => b.events.frames === 1, 'the frame')
    expect(Buffer.concat(passed).length).toBeGreaterThan(1_000)
    expect(Buffer.concat(passed).includes('a secret')).toBe(false)
    mustChange = true
    a.transport.send(b.transport.self, 'data', Buffer.from('another one'))
    await settle(() => a.events.history.length === 3 && b.events.history.length === 3, 'the link is down')
    expect([b.events.frames, relay.events.frames, relay.events.history]).toEqual([1, 0, ['up', 'up']])
  })

  test('a relay that answers in place of the peer is refused', async () => {
    const a = await member()
    const b = await member()
    const { node } = await linkedRawPeer(a)
    await settle(() => a.events.history.length === 1, 'up')
    await node.libp2p.handle(RELAY_PROTOCOL, async (stream: Stream) => {
      const socket = new StreamSocket(stream)
      await read(socket, PUBLIC_KEY_BYTES)
      await admitDialer(socket, { keys: KEYS, privateKey: node.privateKey }, 'network')
    })
    const impostor = node.libp2p.peerId.toString()
    await expect(a.transport.connectThrough(impostor, b.transport.self)).rejects.toThrow('led to another member')
    expect(a.events.ups).toEqual([impostor])
  })

  test('a relay closes the second stream if the dialer has disconnected while it was opened', async () => {
    const relay = await member()
    const dialer = await linkedRawPeer(relay)
    const { node } = await linkedRawPeer(relay)
    await settle(() => relay.events.ups.length === 2, 'the relay is linked to both')
    const onward: Stream[] = []
    await node.libp2p.handle(RELAY_PROTOCOL, (stream: Stream) => void onward.push(stream))
    const socket = new StreamSocket(await dialer.connection.newStream(RELAY_PROTOCOL))
    socket.write(node.privateKey.publicKey.raw)
    socket.destroy(new Error('the dialer gives up'))
    await settle(() => onward[0]?.status === 'reset', 'the second stream has closed')
  })

  test('a peer gets a limited number of streams, and loses those on which it names nobody', async () => {
    const a = await member()
    const { connection } = await linkedRawPeer(a)
    const open = () => connection.newStream(RELAY_PROTOCOL, { maxOutboundStreams: 2 * RELAYED_STREAMS_MAX })
    const streams = await Promise.all(Array.from({ length: RELAYED_STREAMS_MAX + 3 }, open))
    const openStreams = () => streams.filter(({ status }) => status === 'open').length
    await settle(() => openStreams() <= RELAYED_STREAMS_MAX, 'the last ones are refused')
    expect(openStreams()).toBe(RELAYED_STREAMS_MAX)
    await settle(() => openStreams() === 0, 'all are over')
    expect(connection.status).toBe('open')
  })
})

describe('listening', () => {
  test('a member recognizes its own address under another name', async () => {
    const a = await member()
    expect(await a.transport.connect(a.address.replace('127.0.0.1', 'localhost'))).toBe(a.transport.self)
    expect(a.events.history).toEqual([])
  })

  test('a member without a free file descriptor does not blame the peer for a failed dial', async () => {
    const a = await member()
    const b = await member()
    const error = Object.assign(new Error('connect EMFILE'), { code: 'EMFILE' })
    const dial = vi.spyOn(Tcp.prototype, 'dial').mockRejectedValue(error)
    const dialled = a.transport.connect(b.address).finally(() => dial.mockRestore())
    await expect(dialled).rejects.toThrow(/this process has no free file descriptor.*ulimit -n/)
  })

  test('a member takes the first free port of a range, and fails if none is free', async () => {
    const port = Number((await freeAddress()).split(':')[1])
    const range = `127.0.0.1:${port}-${port + 1}`
    expect((await member(range)).address).toBe(`127.0.0.1:${port}`)
    expect((await member(range)).address).toBe(`127.0.0.1:${port + 1}`)
    await expect(member(range)).rejects.toMatchObject({
      code: 'ERR_MESH_LISTEN',
      message: expect.stringMatching(/range/)
    })
  })

  test('a member cannot listen on the address of another machine', async () => {
    await expect(member('192.0.2.1:0')).rejects.toMatchObject({
      code: 'ERR_MESH_LISTEN',
      message: expect.stringMatching(/EADDRNOTAVAIL/)
    })
  })

  test('a member does not start if the keys of its connections would be logged', async () => {
    const { NODE_OPTIONS = '' } = process.env
    cleanups.push(() => {
      process.env.NODE_OPTIONS = NODE_OPTIONS
    })
    for (const option of ['--tls-keylog', '--tls_keylog']) {
      process.env.NODE_OPTIONS = `${NODE_OPTIONS} ${option}=/dev/null`
      await expect(member()).rejects.toMatchObject({
        code: 'ERR_MESH_SECRET',
        message: expect.stringMatching(/--tls-keylog/)
      })
    }
  })
})

test('a stopped transport does not keep the process alive', async () => {
  const script = `
    import { runnerImport } from 'vite'
    const { module } = await runnerImport(${JSON.stringify(join(import.meta.dirname, 'exit-probe.ts'))})
    await module.startMeetAndStop()
    process.stdout.write('stopped')
  `
  // This waits until the process has exited by itself.
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', script])
  expect(stdout).toBe('stopped')
})

async function proxyTo(target: Address) {
  const proxy = await freezingProxy(target)
  cleanups.push(proxy.end)
  return proxy
}

/** A peer of the same mesh that sends the messages of the protocol by hand. */
async function rawPeer() {
  const node = await meshNode()
  const stop = new AbortController()
  cleanups.push(node.stop, () => stop.abort())
  await node.libp2p.start()
  const tcp = new Tcp(node, { keys: KEYS, onAuthFailure: () => {}, stopped: stop.signal, log: throwingLog })
  const connectTo = async (address: Address) => node.upgradeOutbound(await tcp.dial(address), stop.signal)
  const dial = async (address: Address) => {
    const connection = await connectTo(address)
    const messages: AgreementMessage[] = []
    const onFrame = (frame: Uint8Array) => void messages.push(decodeAgreementMessage(frame)!)
    const data = new FrameStream(lanesOf(connection).data, 100, { onFrame, onEnd: () => {}, onDrain: () => {} })
    return { connection, data, messages }
  }
  return { node, tcp, id: node.libp2p.peerId.toString(), connectTo, dial }
}

async function linkedRawPeer({ address, transport }: Awaited<ReturnType<typeof member>>) {
  const { node, id, dial } = await rawPeer()
  const { connection, data, messages } = await dial(address)
  if (id < transport.self) data.send(encodeAgreementMessage({ kind: 'demand', offer: 1 }))
  await settle(() => messages.length === 1, 'a message of the agreement')
  if (id > transport.self) data.send(encodeAgreementMessage({ kind: 'accept', offer: messages[0]!.offer }))
  return { node, connection }
}

/** Ids are random, so every second pair has the wanted order. */
async function memberAndRawPeer(idOfPeer: 'smaller' | 'larger') {
  for (let tries = 0; tries < 64; tries++) {
    const a = await member()
    const peer = await rawPeer()
    const isSmaller = peer.id < a.transport.self
    if (isSmaller === (idOfPeer === 'smaller')) return { member: a, dial: () => peer.dial(a.address) }
  }
  throw new Error('no pair of ids had the wanted order')
}
