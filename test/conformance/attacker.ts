/** The means of an attacker who has overheard a greeting, and lacks the secret. Sockets close when the test ends. */
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import {
  type ConnectionOptions,
  connect as connectTls,
  createSecureContext,
  type SecureContextOptions,
  TLSSocket
} from 'node:tls'
import { onTestFinished } from 'vitest'
import { newCertificate } from '../../lib/adapters/libp2p/certificate.ts'
import { GREETING_BYTES, greetingWith } from '../../lib/adapters/libp2p/handshake.ts'
import { read, step } from '../../lib/adapters/libp2p/steps.ts'
import type { MeshKey } from '../../lib/adapters/mesh-keys.ts'
import { listenOnLoopback } from './loopback.ts'

export interface Place {
  readonly host: string
  readonly port: number
}

/** The tests destroy sockets on purpose. */
function quiet<S extends Socket>(socket: S): S {
  return socket.on('error', () => {})
}

export async function open(place: Place): Promise<Socket> {
  const socket = quiet(connect(place))
  onTestFinished(() => void socket.destroy())
  await once(socket, 'connect')
  return socket
}

/** If `onSocket` rejects, as when the victim hangs up, the socket is closed. */
export async function listen(onSocket: (socket: Socket) => unknown): Promise<Place> {
  const sockets: Socket[] = []
  const { address, end } = await listenOnLoopback(socket => {
    sockets.push(quiet(socket))
    Promise.resolve(onSocket(socket)).catch(() => socket.destroy())
  })
  onTestFinished(() => {
    end()
    for (const socket of sockets) socket.destroy()
  })
  return address
}

/** Exchanges greetings with a listener. Only the identities of the keys are used. */
export async function greet(place: Place, keys: readonly MeshKey[]): Promise<Socket> {
  const raw = await open(place)
  raw.write(greetingWith(keys))
  await read(raw, GREETING_BYTES)
  return raw
}

/** Answers a dialer with its own greeting, which names a key that it has. */
export async function echoGreeting(raw: Socket, after = ''): Promise<void> {
  raw.write(Buffer.concat([await read(raw, GREETING_BYTES), Buffer.from(after)]))
}

export async function tlsDialer(raw: Socket, options: ConnectionOptions = {}): Promise<TLSSocket> {
  const socket = quiet(connectTls({ socket: raw, rejectUnauthorized: false, ...options }))
  await step(socket, 'secureConnect')
  return socket
}

export function tlsListener(raw: Socket, options: SecureContextOptions = {}): TLSSocket {
  const { key, cert } = newCertificate()
  return quiet(new TLSSocket(raw, { isServer: true, secureContext: createSecureContext({ key, cert, ...options }) }))
}

/**
 * A man in the middle. It passes both greetings on, terminates TLS in both directions, and copies the rest. `pose` gets
 * the listener's certificate, and returns the one to show to the dialer.
 */
export async function between(listener: Place, pose: (certificate: Buffer) => SecureContextOptions): Promise<Place> {
  const onward = await open(listener)
  return await listen(async raw => {
    onward.write(await read(raw, GREETING_BYTES))
    const answer = await read(onward, GREETING_BYTES)
    const toListener = await tlsDialer(onward)
    raw.write(answer)
    const toDialer = tlsListener(raw, pose(toListener.getPeerCertificate().raw))
    toDialer.pipe(toListener).pipe(toDialer)
    toListener.on('close', () => raw.destroy())
  })
}

/** Resolves with all that the peer sends until it closes the connection. */
export function restOf(socket: Socket): Promise<Buffer> {
  const chunks: Buffer[] = []
  socket.on('data', (chunk: Buffer) => chunks.push(chunk)).resume()
  return new Promise(resolve => socket.once('close', () => resolve(Buffer.concat(chunks))))
}
