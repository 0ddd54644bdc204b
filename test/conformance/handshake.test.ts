import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { connect as connectTls, createServer, type TLSSocket } from 'node:tls'
import { generateKeyPair } from '@libp2p/crypto/keys'
import type { PrivateKey } from '@libp2p/interface'
import { peerIdFromPrivateKey } from '@libp2p/peer-id'
import { afterEach, describe, expect, test } from 'vitest'
import { type Admitted, admitDialer, dialMember } from '../../lib/adapters/libp2p/handshake.ts'
import { type MeshKey, meshKeys } from '../../lib/adapters/mesh-keys.ts'
import { ConnectTimeout } from '../../lib/base/ports/transport.ts'
import { listenOnLoopback } from './loopback.ts'
import { settleInRealTime as settle } from './settle.ts'

/** The handshake on real sockets, with ends that keep the rules and ends that do not. */
const SECRET = 'MTIzNDU2Nzg5MGFiY2RlZmdoaWprbG1ub3BxcnN0dXY='
const NEW_SECRET = 'bmV3NDU2Nzg5MGFiY2RlZmdoaWprbG1ub3BxcnN0dXY='
const AUTH_FAILURE = /another secret, or none/
const cleanups: (() => void)[] = []

afterEach(() => {
  for (const end of cleanups.splice(0)) end()
})

interface Side {
  readonly keys: readonly MeshKey[]
  readonly privateKey: PrivateKey
  readonly id: string
}

async function side(secrets: readonly string[] = [SECRET], mesh = 'shop'): Promise<Side> {
  const privateKey = await generateKeyPair('Ed25519')
  return { keys: await meshKeys(mesh, secrets), privateKey, id: peerIdFromPrivateKey(privateKey).toString() }
}

async function listen(onSocket: (socket: Socket) => void) {
  const { address, end } = await listenOnLoopback(socket => {
    socket.on('error', () => {})
    cleanups.push(() => socket.destroy())
    onSocket(socket)
  })
  cleanups.push(end)
  return address
}

/** Listens as a member does. `outcomes` has the handshakes in their order. */
async function listenAs({ keys, privateKey }: Side) {
  const outcomes: Promise<Admitted>[] = []
  const address = await listen(raw => {
    const outcome = admitDialer(raw, keys, privateKey)
    // Tests look at the outcomes later.
    outcome.catch(() => {})
    outcomes.push(outcome)
  })
  return { address, outcomes }
}

async function dial(address: { host: string; port: number }, { keys, privateKey }: Pick<Side, 'keys' | 'privateKey'>) {
  const open = async () => {
    const socket = connect(address).on('error', () => {})
    await once(socket, 'connect')
    return socket
  }
  const admitted = await dialMember(open, keys, privateKey)
  cleanups.push(() => admitted.socket.destroy())
  return admitted
}

const textFrom = (socket: Socket) => new Promise<string>(resolve => socket.once('data', data => resolve(`${data}`)))

describe('the handshake', () => {
  test('tells both ends who the other one is, and then carries their bytes', async () => {
    const a = await side()
    const b = await side()
    const { address, outcomes } = await listenAs(b)
    const dialer = await dial(address, a)
    dialer.socket.write('to the listener')
    const listener = (await outcomes[0]) as Admitted
    listener.socket.write('to the dialer')
    expect([`${dialer.peer}`, `${listener.peer}`]).toEqual([b.id, a.id])
    expect(await textFrom(listener.socket)).toBe('to the listener')
    expect(await textFrom(dialer.socket)).toBe('to the dialer')
  })

  test('reports no authentication failure while a dialer has another secret to try', async () => {
    const { address, outcomes } = await listenAs(await side([SECRET]))
    await dial(address, await side([NEW_SECRET, SECRET]))
    await expect(outcomes[0]).rejects.not.toThrow(AUTH_FAILURE)
    await outcomes[1]
  })

  test('is refused for a dialer that knows the identity of the key and not the key', async () => {
    const listener = await side()
    const { address, outcomes } = await listenAs(listener)
    const keys = listener.keys.map(({ identity }) => ({ identity, psk: Buffer.alloc(32) }))
    await expect(dial(address, { ...(await side()), keys })).rejects.toThrow(/alert/)
    await expect(outcomes[0]).rejects.toThrow(/binder/)
  })

  test('is refused for a listener that shows a certificate instead of the key', async () => {
    const server = createServer({ key: KEY, cert: CERTIFICATE, minVersion: 'TLSv1.3' })
    const address = await listen(raw => server.emit('connection', raw))
    await expect(dial(address, await side())).rejects.toMatchObject({
      message: expect.stringMatching(/^another program/),
      cause: { message: expect.stringMatching(/certificate/) }
    })
  })

  test('is refused if a member in between passes on the proofs of two others', async () => {
    const a = await side()
    const between = await side()
    const b = await side()
    const { address, outcomes } = await listenAs(b)
    // This member has the secret. So it can terminate both connections, and send the proof of one through the other.
    const [key] = between.keys as [MeshKey]
    const relay = await listen(async raw => {
      const toDialer = await tlsListener(raw, key)
      const toListener = connectTls({ ...address, pskCallback: () => key, checkServerIdentity: () => undefined })
      toListener.on('error', () => {})
      cleanups.push(() => toListener.destroy())
      toDialer.pipe(toListener).pipe(toDialer)
    })
    // The first one that notices it closes the connection.
    await expect(dial(relay, a)).rejects.toThrow(/did not prove its own key|closed in the handshake/)
    await expect(outcomes[0]).rejects.toThrow(/did not prove its own key|closed in the handshake/)
  })

  test('is refused if the peer sends a proof back to its maker', async () => {
    const { keys, privateKey } = await side()
    const address = await listen(async raw => {
      const mirror = await tlsListener(raw, keys[0] as MeshKey)
      mirror.pipe(mirror)
    })
    await expect(dial(address, { keys, privateKey })).rejects.toThrow(/did not prove its own key/)
  })

  test.each(['dialer', 'listener'] as const)('leaves a %s that closes its socket at a forged record', async role => {
    const { address, outcomes } = await listenAs(await side())
    const toListener = connect(address).on('error', () => {})
    const ways: { listener: Socket; dialer?: Socket } = { listener: toListener }
    const between = await listen(raw => {
      ways.dialer = raw
      raw.pipe(toListener).pipe(raw)
    })
    cleanups.push(() => toListener.destroy())
    const ends = { dialer: await dial(between, await side()), listener: (await outcomes[0]) as Admitted }
    // The forger keeps the alert from the other end, which would close the connection.
    const way = ways[role] as Socket
    way.unpipe().write(Buffer.concat([Buffer.of(23, 3, 3, 0, 100), Buffer.alloc(100)]))
    const { socket } = ends[role]
    socket.resume()
    await settle(() => socket.destroyed, 'the socket is closed')
  })

  test('fails at the dialer if the listener falls silent', async () => {
    const address = await listen(() => {})
    await expect(dial(address, await side())).rejects.toThrow(ConnectTimeout)
  })

  test('fails at the listener if a proof comes byte by byte', async () => {
    const listener = await side()
    const { address, outcomes } = await listenAs(listener)
    const [key] = listener.keys as [MeshKey]
    const socket = connectTls({ ...address, pskCallback: () => key, checkServerIdentity: () => undefined })
    await once(
      socket.on('error', () => {}),
      'secureConnect'
    )
    const timer = setInterval(() => socket.write('x'), 100)
    cleanups.push(() => clearInterval(timer))
    await expect(outcomes[0]).rejects.toThrow(ConnectTimeout)
  })

  test.each(['dialer', 'listener'] as const)('fails if large packets to the %s are lost', async role => {
    const PACKET_BYTES_MAX = 1_400
    const { address, outcomes } = await listenAs(await side())
    const between = await listen(toDialer => {
      const toListener = connect(address).on('error', () => {})
      cleanups.push(() => toListener.destroy())
      const [from, to] = role === 'dialer' ? [toListener, toDialer] : [toDialer, toListener]
      to.pipe(from)
      to.on('close', () => from.destroy())
      // The connection closes at the first large packet after the hello, so the test waits for no deadline.
      from.once('data', hello => {
        to.write(hello)
        from.on('data', bytes => (bytes.length > PACKET_BYTES_MAX ? to.destroy() : to.write(bytes)))
      })
    })
    const dialled = dial(between, await side())
    await Promise.allSettled([dialled])
    await expect(role === 'dialer' ? dialled : outcomes[0]).rejects.toThrow(/closed in the handshake|ECONNRESET|EPIPE/)
  })

  test('waits for the rest of a proof without keeping the process busy', async () => {
    const listener = await side()
    const { address, outcomes } = await listenAs(listener)
    const [key] = listener.keys as [MeshKey]
    const socket = connectTls({ ...address, pskCallback: () => key, checkServerIdentity: () => undefined })
    socket.on('error', () => {})
    await new Promise(resolve => socket.once('secureConnect', resolve))
    socket.write(Buffer.alloc(10))
    // This timer never fires if the listener spins.
    await new Promise(resolve => setTimeout(resolve, 50))
    socket.destroy()
    // It is a reset if the dialer had not read the proof of the listener yet.
    await expect(outcomes[0]).rejects.toThrow(/closed in the handshake|ECONNRESET/)
  })

  test('fails when the dialer goes away in the middle', async () => {
    const { address, outcomes } = await listenAs(await side())
    const socket = connect(address, () => socket.end(Buffer.of(22, 3, 1)))
    await new Promise(resolve => socket.on('close', resolve).resume())
    await expect(outcomes[0]).rejects.toThrow()
  })
})

describe('the keys of a mesh', () => {
  test('depend on the secret and on the name of the mesh', async () => {
    const all = [
      await meshKeys('shop', [SECRET, NEW_SECRET]),
      await meshKeys('store', [SECRET]),
      await meshKeys('shop', []),
      await meshKeys('store', [])
    ].flat()
    expect(new Set(all.map(({ identity }) => identity)).size).toBe(5)
    expect(new Set(all.map(({ psk }) => psk.toString('hex'))).size).toBe(5)
  })
})

/** Terminates TLS as a listener does, and reads nothing. */
async function tlsListener(raw: Socket, key: MeshKey): Promise<TLSSocket> {
  const server = createServer({ pskCallback: () => key.psk, ciphers: 'TLS_AES_128_GCM_SHA256' })
  const secured = new Promise<TLSSocket>(resolve => server.once('secureConnection', resolve))
  server.emit('connection', raw)
  const socket = await secured
  return socket.on('error', () => {})
}

const KEY = `-----BEGIN PRIVATE KEY-----
MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgyByj5IWxaAhPHrhn
bk4nZFc8bmBPnxizvlsSS7Ysq4ahRANCAAS2f71g/BYXDEzv2+pGRbvwG6s7fneU
cuRou3KxOkwh30qi2t1uM8UB9WWE93B4nllO4fSH/ERApFam+T9kRCIW
-----END PRIVATE KEY-----
`
const CERTIFICATE = `-----BEGIN CERTIFICATE-----
MIIBdjCCARugAwIBAgIUYmZhufFJA9tpjqaaa5PoR9vqga0wCgYIKoZIzj0EAwIw
DzENMAsGA1UEAwwEdGVzdDAgFw0yNjExMjEwODI3MTNaGA8yMTI2MTAyODA4Mjcx
M1owDzENMAsGA1UEAwwEdGVzdDBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABLZ/
vWD8FhcMTO/b6kZFu/Abqzt+d5Ry5Gi7crE6TCHfSqLa3W4zxQH1ZYT3cHieWU7h
9If8RECkVqb5P2REIhajUzBRMB0GA1UdDgQWBBSv8tdEKugDGtBU3T9xDKvdzdso
XzAfBgNVHSMEGDAWgBSv8tdEKugDGtBU3T9xDKvdzdsoXzAPBgNVHRMBAf8EBTAD
AQH/MAoGCCqGSM49BAMCA0kAMEYCIQCQHOSpTlQY6noopajOQr7wjB/cyxvqN6Gx
lgIgQpvOQQIhAN5Dve5iB8Mp1Qks6ezkgtpoG+WHGRkMoSQhEvt/RItf
-----END CERTIFICATE-----
`
