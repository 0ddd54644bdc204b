/**
 * Waits for the steps of a handshake, each with a deadline of its own.
 *
 * A dial must fail quickly at a dead address, and still succeed on a congested path, where a round trip can take a
 * second. One deadline cannot do both: with 3 s for the whole dial, a link on such a path never came back, and a longer
 * one would apply to every dead address too. The number of steps is fixed, so their deadlines still bound the dial,
 * even if an address answers slowly and then falls silent.
 *
 * The failure detector does not wait for a slow dial. The peer may be declared dead before its link is up, and then
 * refutes that (membership.md M5).
 */
import type { Duplex } from 'node:stream'
import { clearTimeout, setTimeout } from 'node:timers'
import { NO_BYTES } from '../../base/bytes.ts'
import { ConnectTimeout, DIAL_STEP_MS_MAX } from '../../base/ports/transport.ts'

/** A step times out a little earlier than promised, because its timer may fire late. */
export const STEP_MS_MAX = DIAL_STEP_MS_MAX - 100

/**
 * Reads exactly `bytes` bytes. `socket.read(size)` is avoided, because each incomplete one would at once emit
 * `readable` again.
 */
export async function read(socket: Duplex, bytes: number): Promise<Buffer> {
  let received: Buffer = Buffer.alloc(0)
  const isWhole = (): boolean => {
    received = Buffer.concat([received, socket.read() ?? NO_BYTES])
    // The rest goes back at once. A socket whose peer has closed would otherwise end, and take nothing back.
    if (received.length > bytes) socket.unshift(received.subarray(bytes))
    return received.length >= bytes
  }
  if (!isWhole()) await step(socket, 'readable', isWhole)
  return received.subarray(0, bytes)
}

/**
 * One step of a handshake: it waits until this event comes and `isDone` is true. A peer that is too slow loses its
 * socket, even if it sends a byte now and then. Rejects when the socket closes, with the error that has closed it.
 */
export function step(socket: Duplex, event: string, isDone = () => true, timeoutMs = STEP_MS_MAX): Promise<void> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => socket.destroy(new ConnectTimeout()), timeoutMs).unref()
    const onEvent = () => isDone() && settle(resolve)
    const onClose = () => settle(() => reject(socket.errored ?? new Error('the connection closed in the handshake')))
    const settle = (outcome: () => void) => {
      clearTimeout(timer)
      socket.off(event, onEvent)
      socket.off('close', onClose)
      outcome()
    }
    // An error without a listener would crash the process. The socket closes after it.
    if (socket.listenerCount('error') === 0) socket.on('error', () => {})
    socket.on(event, onEvent)
    socket.on('close', onClose)
    if (socket.destroyed) onClose()
  })
}
