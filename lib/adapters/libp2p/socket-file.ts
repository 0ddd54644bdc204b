/**
 * Connections by a socket file, between processes of one user on one host. They are not encrypted, which saves much of
 * the CPU time of a call. Their bytes stay in the kernel, and nobody else can put a file into the directory
 * (`private-directory.ts`). So no other user can stand between the two ends.
 *
 * Both ends prove the same as in `handshake.ts`: the key of the mesh, and then their own.
 *
 *     dialer                                                     listener
 *     ── random bytes, identities of all its keys ───────────────▶
 *     ◀─ random bytes, identity of a key that both have ──────────  blank if there is none: refused
 *     ── public key, signature over (role, public key, exported) ─▶
 *     ◀─ the same from the listener ──────────────────────────────
 *
 * Here, `exported` is a hash of the first two messages, keyed by the key of the mesh. So only a member can sign it, and
 * no signature serves twice.
 */
import './polyfill.ts'
import { createHmac, randomBytes } from 'node:crypto'
import type { Socket } from 'node:net'
import type { PrivateKey } from '@libp2p/interface'
import type { MeshKey } from '../mesh-keys.ts'
import { type Admitted, AuthError, exchangeProofs, read } from './handshake.ts'

const RANDOM_BYTES = 32
/** An identity is shorter, and blanks follow it. */
const IDENTITY_BYTES = 32

/** Greets the member that listens on a socket file. */
export async function dialBySocketFile(
  socket: Socket,
  keys: readonly MeshKey[],
  privateKey: PrivateKey
): Promise<Admitted> {
  try {
    const offer = Buffer.concat([randomBytes(RANDOM_BYTES), ...keys.map(identityOf)])
    socket.write(Buffer.concat([Buffer.of(keys.length), offer]))
    const answer = await read(socket, RANDOM_BYTES + IDENTITY_BYTES)
    const key = keys.find(({ identity }) => answer.includes(identity))
    if (key === undefined) throw new AuthError()
    return { socket, peer: await exchangeProofs(socket, exported(key, offer, answer), 'dialer', privateKey) }
  } catch (error) {
    socket.destroy()
    throw error
  }
}

/** Admits a dialer that has come by the socket file of this member, or rejects. */
export async function admitBySocketFile(
  socket: Socket,
  keys: readonly MeshKey[],
  privateKey: PrivateKey
): Promise<Admitted> {
  const keyCount = (await read(socket, 1)).readUInt8()
  const offer = await read(socket, RANDOM_BYTES + keyCount * IDENTITY_BYTES)
  const key = keys.find(({ identity }) => offer.includes(identity))
  const answer = Buffer.concat([randomBytes(RANDOM_BYTES), identityOf(key)])
  socket.write(answer)
  if (key === undefined) throw new AuthError()
  return { socket, peer: await exchangeProofs(socket, exported(key, offer, answer), 'listener', privateKey) }
}

function identityOf(key: MeshKey | undefined): Buffer {
  return Buffer.from((key?.identity ?? '').padEnd(IDENTITY_BYTES))
}

function exported({ psk }: MeshKey, offer: Buffer, answer: Buffer): Buffer {
  return createHmac('sha256', psk).update(offer).update(answer).digest()
}
