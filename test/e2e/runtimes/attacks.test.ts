/**
 * Attacks on the TLS of each runtime (`internals/transport.md`). The handshake is safe only if a runtime checks the
 * signature of a certificate that it does not trust, so a new version that stops doing so must fail here.
 *
 * @module-tag long
 */
import { generateKeyPairSync, X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { connect as connectTls, type SecureContextOptions } from 'node:tls'
import { generateKeyPair } from '@libp2p/crypto/keys'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { ownCertificate } from '../../../lib/adapters/libp2p/certificate.ts'
import { admitDialer, dialMember, GREETING_BYTES, greetingWith } from '../../../lib/adapters/libp2p/handshake.ts'
import { HEAD_BYTES, PIECE_BYTES_MAX, writeHead } from '../../../lib/adapters/libp2p/muxer.ts'
import { meshKeys } from '../../../lib/adapters/mesh-keys.ts'
import * as attacker from '../../conformance/attacker.ts'
import { NODE, OTHER_RUNTIMES, RuntimeProcess } from './runtime-process.ts'
import type { VictimCalls } from './victim.ts'

const keys = await meshKeys('shop', ['secret'])
const member = { keys, privateKey: await generateKeyPair('Ed25519') }
/** The buffers of the kernel take some megabytes before a sender notices that nobody reads. */
const FLOOD_BYTES_MAX = 64 * 2 ** 20

/** The listener's certificate, with a key that has its public half, and another private half. */
function copied(der: Buffer): SecureContextOptions {
  const certificate = new X509Certificate(der)
  const key = generateKeyPairSync('ec', { namedCurve: 'P-256' }).privateKey.export({ type: 'sec1', format: 'der' })
  const publicPoint = certificate.publicKey.export({ type: 'spki', format: 'der' }).subarray(-65)
  publicPoint.copy(key, key.length - publicPoint.length)
  const pem = `-----BEGIN EC PRIVATE KEY-----\n${key.toString('base64')}\n-----END EC PRIVATE KEY-----\n`
  return { cert: `${certificate}`, key: pem }
}

/** Sends this chunk again and again. Resolves with false if the peer takes too much before it closes the connection. */
async function isFloodStopped(socket: Socket, chunk = Buffer.alloc(65_536, 0xff)): Promise<boolean> {
  const closed = attacker.restOf(socket)
  for (let bytes = 0; bytes < FLOOD_BYTES_MAX; bytes += chunk.length) {
    if (!socket.writable) return true
    await Promise.race([new Promise(resolve => socket.write(chunk, resolve)), closed])
  }
  return false
}

describe.each([NODE, ...OTHER_RUNTIMES])('$name', ({ command }) => {
  let victim: RuntimeProcess<VictimCalls>
  let place: attacker.Place

  beforeAll(async () => {
    victim = new RuntimeProcess(command, 'victim.js')
    place = { host: '127.0.0.1', port: await victim.call('port') }
  })

  afterAll(async () => {
    expect(await victim.kill(), victim.log).toBe('SIGKILL')
  })

  describe('as a dialer', () => {
    async function isAdmittedThrough(pose: (certificate: Buffer) => SecureContextOptions): Promise<boolean> {
      let isAdmitted = false
      let hasPosed = false
      const listener = await attacker.listen(async raw => {
        await admitDialer(raw, member, 'network')
        isAdmitted = true
        raw.destroy()
      })
      const { port } = await attacker.between(listener, certificate => {
        hasPosed = true
        return pose(certificate)
      })
      await expect(victim.call('dial', port)).rejects.toThrow()
      expect(hasPosed).toBe(true)
      return isAdmitted
    }

    it('refuses a man in the middle with a certificate of its own', async () => {
      expect(await isAdmittedThrough(() => ({}))).toBe(false)
    })

    it("refuses a man in the middle with a copy of the listener's certificate", async () => {
      expect(await isAdmittedThrough(copied)).toBe(false)
    })

    it("would be deceived with the listener's private key, so the two attacks above can fail", async () => {
      expect(await isAdmittedThrough(ownCertificate)).toBe(true)
    })

    it('sends no proof to a listener with TLS 1.2', async () => {
      let received: Promise<Buffer> | undefined
      const { port } = await attacker.listen(async raw => {
        await attacker.echoGreeting(raw)
        const socket = attacker.tlsListener(raw, { maxVersion: 'TLSv1.2' })
        received = attacker.restOf(socket.on('_tlsError', () => socket.destroy()))
      })
      await expect(victim.call('dial', port)).rejects.toThrow()
      expect(await received).toHaveLength(0)
    })

    it('refuses a member that behaves as if it listened on a socket file', async () => {
      let outcome: Promise<unknown> | undefined
      const { port } = await attacker.listen(raw => {
        outcome = admitDialer(raw, member, 'socket file')
        return outcome
      })
      await expect(victim.call('dial', port)).rejects.toThrow()
      await expect(outcome).rejects.toThrow()
    })

    it('refuses bytes between the greeting and TLS', async () => {
      const { port } = await attacker.listen(raw => attacker.echoGreeting(raw, 'injected'))
      await expect(victim.call('dial', port)).rejects.toThrow('between its greeting and TLS')
    })

    it('stops a flood from an impostor', async () => {
      let isStopped: Promise<boolean> | undefined
      const { port } = await attacker.listen(async raw => {
        await attacker.echoGreeting(raw)
        const socket = attacker.tlsListener(raw)
        isStopped = once(socket, 'secure').then(() => isFloodStopped(socket))
      })
      await expect(victim.call('dial', port)).rejects.toThrow('did not prove the secret')
      expect(await isStopped).toBe(true)
    })
  })

  describe('as a listener', () => {
    const admitted = async () => {
      const raw = await attacker.open(place)
      return { raw, ...(await dialMember(raw, member, 'network')) }
    }

    it('tells a member with another secret why it is refused', async () => {
      const stranger = { ...member, keys: await meshKeys('shop', []) }
      await expect(dialMember(await attacker.open(place), stranger, 'network')).rejects.toThrow('another secret')
    })

    it('refuses a member that offers only TLS 1.2', async () => {
      const raw = await attacker.greet(place, keys)
      await expect(attacker.tlsDialer(raw, { maxVersion: 'TLSv1.2' })).rejects.toThrow()
    })

    it('refuses a dialer that offers only a costly key exchange group', async () => {
      const raw = await attacker.greet(place, keys)
      await expect(attacker.tlsDialer(raw, { ecdhCurve: 'P-521' })).rejects.toThrow()
    })

    it('refuses a member that behaves as if it came by a socket file', async () => {
      await expect(dialMember(await attacker.open(place), member, 'socket file')).rejects.toThrow()
    })

    it('refuses bytes that come with the greeting, even if they are a hello of TLS', async () => {
      const hello = await new Promise<Buffer>(write => connectTls({ socket: new Duplex({ read() {}, write }) }))
      const raw = await attacker.open(place)
      raw.write(Buffer.concat([greetingWith(keys), hello]))
      expect((await attacker.restOf(raw)).length).toBeLessThanOrEqual(GREETING_BYTES)
    })

    it.each<[string, () => Promise<Socket>]>([
      ['in place of a greeting', () => attacker.open(place)],
      ['in place of TLS', () => attacker.greet(place, keys)],
      ['in place of a proof', async () => attacker.tlsDialer(await attacker.greet(place, keys))],
      ['of a member that breaks the rules of the muxer', async () => (await admitted()).socket]
    ])('stops a flood %s', async (_, connect) => {
      expect(await isFloodStopped(await connect())).toBe(true)
    })

    it('stops a flood of a member that ignores its credit', async () => {
      const piece = Buffer.alloc(HEAD_BYTES + PIECE_BYTES_MAX)
      writeHead(piece, 'data', 1, PIECE_BYTES_MAX)
      expect(await isFloodStopped((await admitted()).socket, piece)).toBe(true)
    })

    it('stops a flood of forged records on the connection of a member', async () => {
      // The forger keeps the alert from the member, which would close the connection.
      const onward = await attacker.open(place)
      const path = await attacker.listen(raw => raw.pipe(onward).pipe(raw))
      await dialMember(await attacker.open(path), member, 'network')
      const record = Buffer.concat([Buffer.of(23, 3, 3, 64, 0)], 5 + 16_384)
      expect(await isFloodStopped(onward.unpipe(), record)).toBe(true)
    })

    it('admits a member past 2,000 silent strangers', async () => {
      for (let i = 0; i < 2_000; i++) (await attacker.open(place)).resume()
      await expect(admitted()).resolves.toHaveProperty('peer')
    })
  })
})
