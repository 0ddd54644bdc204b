/**
 * One buffer into which the sockets of this thread read.
 *
 * By default, Node takes new memory for each read, and TLS reads 16 KB at a time. A frame that comes in several reads
 * then needs its memory twice. `base/spare-memory.ts` says why new memory is expensive.
 *
 * A socket without the option `onread` emits `data` as usual. Node has no such option for an accepted socket file.
 */
import type { OnReadOpts, Socket } from 'node:net'

const memory = new Uint8Array(64 * 1024)
const { buffer } = memory
const readers = new WeakMap<Socket, (chunk: Uint8Array) => void>()

/** The option for a new socket. Until `readFrom`, the socket works like any other. */
export function sharedReads(socketOf: () => Socket): { readonly onread: OnReadOpts } {
  const callback = (bytes: number): boolean => {
    const socket = socketOf()
    const chunk = memory.subarray(0, bytes)
    const reader = readers.get(socket)
    // Earlier bytes may still wait in the socket.
    if (reader === undefined || socket.readableLength > 0) return socket.push(ownBytes(chunk))
    reader(chunk)
    return true
  }
  return { onread: { buffer: memory, callback } }
}

/** The next read may overwrite a chunk. So the reader must copy each part that it needs after it has returned. */
export function readFrom(socket: Socket, reader: (chunk: Uint8Array) => void): void {
  readers.set(socket, reader)
  socket.on('data', reader)
}

/** The bytes lie in the shared buffer, so the next read overwrites them. */
export function isLent(bytes: Uint8Array): boolean {
  return bytes.buffer === buffer
}

/** The same bytes, in memory that no read overwrites. */
export function ownBytes(bytes: Uint8Array): Uint8Array {
  return isLent(bytes) ? Buffer.from(bytes) : bytes
}
