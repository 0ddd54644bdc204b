/**
 * Limits the unread messages of all clients of a door together. Each subscriber has its own copy of a message, so a few
 * dozen that stop reading would use up the heap of the application. The door cuts off those that are furthest behind.
 */
const UNHEARD_BYTES_MAX = 128 * 1024 ** 2
/** A check looks at all subscribers, so it comes only after so many bytes of new messages. */
const CHECK_EVERY_BYTES = 4 * 1024 ** 2

export interface Subscriber {
  /** 0 after `cutOff`. */
  readonly unheardBytes: number
  cutOff(): void
}

export class Subscribers {
  readonly #all = new Set<Subscriber>()
  #uncheckedBytes = 0

  pushed(subscriber: Subscriber, bytes: number): void {
    this.#all.add(subscriber)
    this.#uncheckedBytes += bytes
    if (this.#uncheckedBytes >= CHECK_EVERY_BYTES) this.#check()
  }

  closed(subscriber: Subscriber): void {
    this.#all.delete(subscriber)
  }

  #check(): void {
    this.#uncheckedBytes = 0
    const behind = [...this.#all].filter(({ unheardBytes }) => unheardBytes > 0)
    let bytes = 0
    for (const subscriber of behind.sort((a, b) => a.unheardBytes - b.unheardBytes)) {
      bytes += subscriber.unheardBytes
      if (bytes > UNHEARD_BYTES_MAX) subscriber.cutOff()
    }
  }
}
