import type { Stream, StreamMuxer } from '@libp2p/interface'
import { afterEach, describe, expect, test } from 'vitest'
import {
  asMuxStream,
  HEAD_BYTES,
  type MuxKind,
  meshMuxer,
  PIECE_BYTES_MAX,
  WINDOW_BYTES,
  writeHead
} from '../../lib/adapters/libp2p/muxer.ts'
import { WIRE_BYTES_MAX } from '../../lib/adapters/libp2p/wire.ts'
import { loopback } from './loopback.ts'
import { settleInRealTime as settle } from './settle.ts'

/** The muxer runs on plain TCP here. Its work does not depend on the encryption. */
const cleanups: (() => void)[] = []

afterEach(() => {
  for (const end of cleanups.splice(0)) end()
})

async function pair() {
  const line = await loopback()
  cleanups.push(line.end)
  const remote: Stream[] = []
  const dialer = meshMuxer().createStreamMuxer(line.dialer.wire)
  const listener = meshMuxer().createStreamMuxer(line.listener.wire)
  listener!.addEventListener('stream', event => remote.push(event.detail))
  return { dialer: dialer!, listener: listener!, remote, line }
}

async function opened(from: StreamMuxer, remote: readonly Stream[]) {
  const count = remote.length
  const own = asMuxStream(await from.createStream())
  await settle(() => remote.length > count, 'the other side sees the stream')
  return [own, asMuxStream(remote[count]!)] as const
}

/** A peer that can break the rules. */
async function rawPeer() {
  const line = await loopback()
  cleanups.push(line.end)
  const listener = meshMuxer().createStreamMuxer(line.listener.wire)
  const streams: Stream[] = []
  listener.addEventListener('stream', event => streams.push(event.detail))
  const send = (kind: MuxKind, stream: number, number: number, bodyBytes = 0) => {
    const bytes = Buffer.alloc(HEAD_BYTES + bodyBytes)
    writeHead(bytes, kind, stream, number)
    line.dialer.socket.write(bytes)
  }
  return { send, streams, listener, line, isCut: () => line.listener.wire.status === 'aborted' }
}

describe('the muxer', () => {
  test('a paused reader stops only its own stream, after one window', async () => {
    const { dialer, remote } = await pair()
    const [slow, slowRemote] = await opened(dialer, remote)
    const [quick, quickRemote] = await opened(dialer, remote)
    slowRemote.pause()
    const body = new Uint8Array(10 * WINDOW_BYTES).map((_, i) => i)
    slow.write(new Uint8Array(0), body)
    const received: Uint8Array[] = []
    quickRemote.onBytes = bytes => received.push(Buffer.from(bytes))
    for (let i = 0; i < 50; i++) quick.write(Uint8Array.of(i), new Uint8Array(1_000))
    await settle(() => received.reduce((sum, { length }) => sum + length, 0) === 50 * 1_001, 'the quick stream arrives')
    await settle(() => slowRemote.readBufferLength > WINDOW_BYTES - 1_024, 'the window has no space for a piece')
    expect(slowRemote.readBufferLength).toBeLessThanOrEqual(WINDOW_BYTES)
    expect(slow.queuedBytes).toBe(body.length - slowRemote.readBufferLength)
    const slowReceived: Uint8Array[] = []
    slowRemote.addEventListener('message', event => slowReceived.push(event.data.subarray()))
    slowRemote.resume()
    await settle(() => slowReceived.reduce((sum, { length }) => sum + length, 0) === body.length, 'the rest arrives')
    expect(Buffer.compare(Buffer.concat(slowReceived), body)).toBe(0)
    expect(slow.queuedBytes).toBe(0)
  })

  test('a large chunk of the socket is freed when its reader has seen it', async () => {
    const { dialer, remote } = await pair()
    const [stream, remoteStream] = await opened(dialer, remote)
    const received: Uint8Array[] = []
    let receivedBytes = 0
    remoteStream.onBytes = bytes => {
      received.push(bytes)
      receivedBytes += bytes.length
    }
    stream.write(new Uint8Array(0), new Uint8Array(WINDOW_BYTES))
    await settle(() => receivedBytes === WINDOW_BYTES, 'all bytes arrive')
    expect(received.reduce((sum, { length }) => sum + length, 0)).toBeLessThan(WINDOW_BYTES / 2)
  })

  test('the socket gets a limited number of bytes, and the streams send the rest in turns', async () => {
    const { dialer, remote, line } = await pair()
    const streams = []
    for (let i = 0; i < 40; i++) streams.push(await opened(dialer, remote))
    line.listener.socket.pause()
    // With more than a window, the streams would take turns in any case.
    const bytes = WINDOW_BYTES - 100
    for (const [own] of streams) own.write(new Uint8Array(0), new Uint8Array(bytes))
    expect(line.dialer.socket.writableLength).toBeLessThan(WIRE_BYTES_MAX + PIECE_BYTES_MAX)
    const last = streams.slice(-3)
    expect(last.map(([own]) => own.queuedBytes)).toEqual([bytes, bytes, bytes])
    const arrived = streams.map(() => 0)
    let arrivedAtFirstEnd: number[] | undefined
    for (const [i, [, remoteStream]] of streams.entries())
      remoteStream.onBytes = part => {
        arrived[i]! += part.byteLength
        if (i >= 37 && arrived[i] === bytes) arrivedAtFirstEnd ??= arrived.slice(-3)
      }
    line.listener.socket.resume()
    await settle(() => arrived.every(each => each === bytes), 'all arrive')
    for (const each of arrivedAtFirstEnd ?? []) expect(each).toBeGreaterThan(bytes - WIRE_BYTES_MAX)
  })

  test('all bytes that were written before a close arrive, and then the end', async () => {
    const { dialer, remote } = await pair()
    const [ownStream, remoteStream] = await opened(dialer, remote)
    let received = 0
    let receivedAtEnd = 0
    remoteStream.onBytes = bytes => {
      received += bytes.byteLength
    }
    remoteStream.addEventListener('remoteCloseWrite', () => {
      receivedAtEnd = received
    })
    ownStream.write(new Uint8Array(4), new Uint8Array(5_000_000))
    await ownStream.close()
    await settle(() => receivedAtEnd > 0, 'the end')
    expect(receivedAtEnd).toBe(5_000_004)
    expect(() => ownStream.write(new Uint8Array(1), new Uint8Array(1))).toThrow(/clos/)
  })

  test('an aborted stream frees its queued bytes, and ends a close that waits', async () => {
    const { dialer, remote } = await pair()
    const [ownStream, remoteStream] = await opened(dialer, remote)
    remoteStream.pause()
    ownStream.write(new Uint8Array(4), new Uint8Array(3 * WINDOW_BYTES))
    const closed = ownStream.close().catch((error: Error) => error.message)
    ownStream.abort(new Error('this test aborts it'))
    await closed
    expect(ownStream.queuedBytes).toBe(0)
    await settle(() => remoteStream.status === 'reset', 'the other side knows')
  })

  test("a stream of libp2p's own protocols keeps the order of its bytes, and is reset if too many wait", async () => {
    const { dialer, remote } = await pair()
    const [ownStream, remoteStream] = await opened(dialer, remote)
    const parts = [3, 2 * WINDOW_BYTES, 5].map((bytes, i) => Buffer.alloc(bytes, i))
    const received: Uint8Array[] = []
    remoteStream.addEventListener('message', event => received.push(event.data.subarray()))
    for (const part of parts) ownStream.send(part)
    await settle(() => Buffer.concat(received).equals(Buffer.concat(parts)), 'all parts')
    remoteStream.pause()
    for (let i = 0; i < 20 && ownStream.status === 'open'; i++) ownStream.send(new Uint8Array(WINDOW_BYTES))
    expect([ownStream.status, ownStream.queuedBytes]).toEqual(['aborted', 0])
  })

  const violations: Record<string, (send: Awaited<ReturnType<typeof rawPeer>>['send']) => void> = {
    'sends more than its credit': send => {
      send('open', 3, 0)
      for (let sent = 0; sent <= WINDOW_BYTES; sent += PIECE_BYTES_MAX)
        send('data', 3, PIECE_BYTES_MAX, PIECE_BYTES_MAX)
    },
    'gives credit for bytes that were not sent': send => {
      send('open', 3, 0)
      send('credit', 3, 1)
    },
    'opens a stream with a number of the other side': send => send('open', 2, 0),
    'opens a lane': send => send('open', 1, 0),
    'opens a stream twice': send => {
      send('open', 3, 0)
      send('open', 3, 0)
    },
    'opens more than 256 streams': send => {
      for (let i = 0; i <= 256; i++) send('open', 3 + 2 * i, 0)
    },
    'sends data on a stream that it never opened': send => send('data', 7, 0),
    'closes a stream that the other side never opened': send => send('fin', 2, 0),
    'announces a piece over the limit': send => {
      send('open', 3, 0)
      send('data', 3, PIECE_BYTES_MAX + 1)
    }
  }
  for (const [name, violate] of Object.entries(violations))
    test(`a peer loses its connection if it ${name}`, async () => {
      const { send, isCut } = await rawPeer()
      violate(send)
      await settle(isCut, 'the connection is cut')
    })

  test('bytes for an aborted stream are dropped, and the connection stays open', async () => {
    const { send, streams, listener, isCut } = await rawPeer()
    send('open', 3, 0)
    send('data', 3, 10, 10)
    await settle(() => streams.length === 1, 'the stream')
    streams[0]!.abort(new Error('this test aborts it'))
    send('data', 3, 10, 10)
    send('credit', 3, 5)
    send('fin', 3, 0)
    send('open', 5, 0)
    await settle(() => streams.length === 2, 'the next stream')
    expect([listener.streams.map(({ id }) => id), isCut()]).toEqual([['0', '1', '5'], false])
  })
})
