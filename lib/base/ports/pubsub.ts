/** Best-effort gossip between members. It speeds things up, but correctness must never depend on it. */
import type { Cancel } from './runtime.ts'

/**
 * A message may be lost, doubled, late or out of order. Its sender holds the secret of the mesh, and no more is known
 * of it.
 *
 * - `publish` never throws and never waits. If nobody listens, the message is lost.
 * - A member does not receive its own messages.
 * - The same bytes published twice are two messages.
 */
export interface PubSub {
  publish(topic: string, message: Uint8Array): void
  subscribe(topic: string, onMessage: (message: Uint8Array) => void): Cancel
}

/** The largest message that may be published, in bytes. A larger one is dropped. */
export const GOSSIP_BYTES_MAX = 256 * 1024

/** The gossip of a standalone member. */
export const noPubSub: PubSub = { publish: () => {}, subscribe: () => () => {} }
