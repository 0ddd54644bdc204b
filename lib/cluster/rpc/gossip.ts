/**
 * A typed gossip topic: encodes values of one type, and publishes them to all members that subscribe.
 *
 * Received bytes are validated like a frame, because any process with the secret of the mesh may have sent them, and
 * the sender is unknown. Only errors in decoding are caught. An error in a listener is a bug in this process, so it
 * propagates, and is not counted as a malformed message.
 *
 * Members of all releases receive the same bytes. A message therefore uses the oldest wire version that its sender
 * speaks, and begins with that version (membership.md M10).
 */

import { ByteReader, ByteWriter } from '../../base/bytes.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import { type Field, readWhole } from './fields.ts'
import { readVersion, WIRE_VERSION_MIN } from './frame.ts'
import type { Runtime } from './runtime.ts'

export interface GossipDeps extends Pick<Runtime, 'mesh' | 'pubsub' | 'stats' | 'throttledLog'> {
  /** Gossip stays in its region. */
  readonly region?: string
}

export class Gossip<T> {
  readonly #deps: GossipDeps
  readonly #name: string
  readonly #field: Field<T>
  readonly #topic: string

  /** The topic is `name`, prefixed with the mesh and the region. */
  constructor(name: string, field: Field<T>, deps: GossipDeps) {
    this.#deps = deps
    this.#name = name
    this.#field = field
    this.#topic = ['cachemesh', deps.mesh, ...(deps.region ? [deps.region] : []), name].join('/')
  }

  publish(value: T): void {
    const to = new ByteWriter()
    to.version = WIRE_VERSION_MIN
    to.u8(to.version)
    this.#field.write(to, value)
    this.#deps.pubsub.publish(this.#topic, to.finish())
  }

  listen(onValue: (value: T) => void): Cancel {
    return this.#deps.pubsub.subscribe(this.#topic, bytes => {
      const value = this.#read(bytes)
      if (value !== undefined) onValue(value)
    })
  }

  /** Undefined for malformed bytes. */
  #read(bytes: Uint8Array): T | undefined {
    try {
      const from = new ByteReader(bytes)
      readVersion(from)
      return readWhole(this.#field, from)
    } catch (error) {
      this.#deps.stats.linksRefusedTotal++
      const details = { err: error, type: `gossip of ${this.#name}`, code: 'CACHEMESH_GOSSIP_REFUSED' }
      this.#deps.throttledLog.warn(details, `refused a malformed gossip message about ${this.#name}`)
      return undefined
    }
  }
}
