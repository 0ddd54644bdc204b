/**
 * Sources of addresses at which other members may listen. An address is only a hint: the handshake proves who is there.
 */
import type { Address, PeerId } from './transport.ts'

/**
 * A source may be queried at any time, even before `announce`. Its result may include this member itself. If it throws,
 * or takes more than 2 s, that is reported and the query is retried later.
 */
export interface DiscoverySource {
  readonly name: string
  /** The addresses of a source that always gives the same ones. They are checked before the member starts. */
  readonly addresses?: readonly Address[]
  /** How another thread can make the same source (`thread: true`). Only for sources of this package. */
  readonly remake?: Remake
  /** `warn` reports a problem with the discovered members to the operator. */
  find(o: {
    signal: AbortSignal
    warn?: (code: string, message: string) => void
  }): readonly Address[] | Promise<readonly Address[]>
  /**
   * Registers this member, if the source supports that. It is called once this member listens. A member that only dials
   * passes no addresses. The returned function is called when the member leaves, and is retried if it throws.
   */
  announce?(self: { mesh: string; id: PeerId; addresses: readonly Address[] }): Promise<() => Promise<void>>
  /**
   * A directory that only processes of this user can write. Members of this host connect by socket files there. Undefined
   * if this system has none. Only for sources of this package.
   */
  socketDirectory?(): Promise<string | undefined>
}

/** The name of an exported function, and its arguments. */
export interface Remake {
  readonly maker: string
  readonly args: readonly unknown[]
}

/** An application may copy a source and change it, as in `{ ...source, find }`. `remake` does not hold for the copy. */
export function remakeable(source: DiscoverySource, maker: string, ...args: readonly unknown[]): DiscoverySource {
  return Object.defineProperty(source, 'remake', { value: { maker, args }, enumerable: false })
}

/** An application gives a source, or just a function that returns addresses. */
export type Discovery = DiscoverySource | (() => readonly Address[] | Promise<readonly Address[]>)
