/**
 * Starts TLS 1.3 on a connection that has been greeted. TLS authenticates nobody here. It only guarantees that the
 * listener has the private key of the certificate that it shows, to which the proofs are then bound (`handshake.ts`).
 *
 * Limits: RFC 8446 (5.5) asks for a new AES-GCM key after 2^24.5 full records. That is 388 GB in one direction, and keeps
 * the advantage of an observer under 2^-60. Node has no call for a new key. Beyond that point the advantage grows with
 * the square: it is 2^-45 after 70 TB on one connection.
 */
import { constants } from 'node:crypto'
import type { Socket } from 'node:net'
import type { Duplex } from 'node:stream'
import { connect, createSecureContext, type SecureContext, TLSSocket } from 'node:tls'
import { ownCertificate } from './certificate.ts'
import { STEP_MS_MAX, step } from './steps.ts'

export interface Secured {
  readonly socket: Socket
  /** The listener's, in DER. */
  readonly certificate: Uint8Array
}

export async function encryptAsDialer(raw: Duplex): Promise<Secured> {
  const options = { socket: raw, secureContext: secureContext(), rejectUnauthorized: false }
  const socket = await startTls(raw, () => connect(options), 'secureConnect', STEP_MS_MAX)
  const certificate = socket.getPeerCertificate().raw
  // Without one, the binding would be that of a socket file.
  if (!certificate?.length) throw new Error('the listener showed no certificate')
  return { socket, certificate }
}

export async function encryptAsListener(raw: Duplex): Promise<Secured> {
  const options = { isServer: true, secureContext: secureContext() }
  // This takes two round trips, because the listener's greeting is still in flight.
  const socket = await startTls(raw, () => new TLSSocket(raw, options), 'secure', 2 * STEP_MS_MAX)
  return { socket, certificate: ownCertificate().der }
}

async function startTls(raw: Duplex, wrap: () => TLSSocket, event: string, timeoutMs: number): Promise<TLSSocket> {
  // It is not the peer's turn to send. A runtime might pass such bytes on as if TLS had protected them.
  if (raw.readableLength > 0) throw new Error('the peer sent bytes between its greeting and TLS')
  const socket = wrap()
  // After a forged record, Node leaves the socket open and keeps all later bytes in memory. A listener's socket without
  // a server of Node does not even get an `error`. So this needs a private event, and a test fails if it moves.
  socket.on('_tlsError', (error: Error) => socket.destroy(error))
  await step(socket, event, undefined, timeoutMs)
  // A runtime may ignore an option of the context without an error, as Deno does with `ecdhCurve`.
  if (socket.getProtocol() !== 'TLSv1.3') throw new Error(`the peer speaks ${socket.getProtocol()}, and not TLSv1.3`)
  return socket
}

let context: SecureContext | undefined

function secureContext(): SecureContext {
  const { key, cert } = ownCertificate()
  context ??= createSecureContext({
    key,
    cert,
    minVersion: 'TLSv1.3',
    // The second cipher serves machines without AES in the CPU.
    ciphers: 'TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256',
    // The dialer chooses the group before it has proved anything, and P-521 costs several times as much as these.
    ecdhCurve: 'X25519MLKEM768:X25519',
    // No certificate is trusted, so those of the system need not be loaded.
    ca: [],
    // A resumed session would show no certificate.
    secureOptions: constants.SSL_OP_NO_TICKET
  })
  return context
}
