/**
 * Notifies all servers of keys that may have new items for their blocked clients. A hint is the checksum of a key, and
 * is published on a topic. It is only an optimization: a wrong one costs a read, and polling makes up for a lost one
 * (`waiters.ts`).
 */
import { crc32 } from 'node:zlib'
import { isMeshError, type Topic } from '../../../index.ts'

/** The first hint is sent at once. Later ones are batched for this long, so a busy writer sends few messages. */
const SEND_EVERY_MS = 2
/** Maximum number of hints in one message. Further keys are found by polling. */
const HINTS_MAX = 4_096

/** The commands that may add to a list, a sorted set or a stream, each with the index of that key in the request. */
const FILLED_KEY: ReadonlyMap<string, number> = new Map([
  ...['LPUSH', 'RPUSH', 'ZADD', 'ZINCRBY', 'XADD'].map(command => [command, 1] as const),
  ...['ZUNIONSTORE', 'ZINTERSTORE', 'ZDIFFSTORE', 'ZRANGESTORE'].map(command => [command, 1] as const),
  ...['LMOVE', 'RPOPLPUSH', 'RENAME', 'RENAMENX', 'COPY'].map(command => [command, 2] as const)
])

export function filledKeyOf(command: string, request: readonly Buffer[]): Buffer | undefined {
  const place = FILLED_KEY.get(command)
  return place === undefined ? undefined : request[place]
}

export function hintOf(name: Buffer): number {
  return crc32(name)
}

export class Hints {
  readonly #topic: Topic<readonly number[]>
  readonly #onHint: (hint: number) => void
  readonly #unsent = new Set<number>()
  #isPausing = false
  #unsubscribe: (() => void) | undefined

  constructor(topic: Topic<readonly number[]>, onHint: (hint: number) => void) {
    this.#topic = topic
    this.#onHint = onHint
  }

  /** The subscription outlasts a single wait, because other members take some time to learn of it. */
  listen(): void {
    this.#unsubscribe ??= this.#topic.subscribe(hints => {
      for (const hint of hints) this.#onHint(hint)
    })
  }

  stopListening(): void {
    this.#unsubscribe?.()
    this.#unsubscribe = undefined
  }

  send(name: Buffer): void {
    if (this.#unsent.size < HINTS_MAX) this.#unsent.add(hintOf(name))
    if (!this.#isPausing) this.#flush()
  }

  #flush(): void {
    this.#isPausing = this.#unsent.size > 0
    if (!this.#isPausing) return
    const hints = [...this.#unsent]
    this.#unsent.clear()
    setTimeout(() => this.#flush(), SEND_EVERY_MS).unref()
    try {
      this.#topic.publish(hints)
    } catch (error) {
      // The member has left since the write. The other servers find the item by polling.
      if (!isMeshError(error, 'ERR_MESH_LEFT')) throw error
    }
  }
}
