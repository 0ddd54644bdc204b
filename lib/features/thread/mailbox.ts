/**
 * Lets the data thread confirm invalidations for its application, so that no write waits for a blocked event loop
 * (near-cache.md N8).
 *
 *   primary ─ invalidate ─▶ thread: put it into the mailbox, then confirm ─▶ the write resolves
 *                                    │
 *                                    ▼
 *                           application: drain the mailbox, then read a copy
 *
 * A read that begins after the write has resolved finds the invalidation in the mailbox, however long the application
 * was blocked. The thread also notifies the application through its event loop, so that an idle one drains the mailbox
 * too.
 *
 * If the mailbox is full, the thread discards the message and leaves an `overflow` mark, which ends all copies.
 */
import { ByteReader, ByteWriter } from '../../base/bytes.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { HolderMessage } from '../../cache/near-cache/holder-router.ts'
import { anyOf, peerText, type ValueOf } from '../../cluster/rpc/fields.ts'
import { NEAR_LAYOUTS } from '../../cluster/rpc/near-messages.ts'
import type { Modules } from '../../member/build-member.ts'
import { ringMemory, SharedRing } from './shared-ring.ts'

/** Enough for about 3,500 new values of 1 KB, or 40,000 deletes. It also bounds the time that one drain takes. */
const MAILBOX_BYTES = 4 * 1024 ** 2
/** This space is always kept free for the mark. */
const OVERFLOW_MARK_BYTES = 1

const entryField = anyOf({
  relayed: { primary: peerText, message: anyOf({ invalidate: NEAR_LAYOUTS.invalidate, fill: NEAR_LAYOUTS.fill }) },
  overflow: {}
})
type Entry = ValueOf<typeof entryField>

/** What the application passes to its thread. */
export interface Mailbox {
  /** The member of the application. */
  readonly holder: PeerId
  readonly memory: SharedArrayBuffer
}

/** The side of the thread. */
export class MailboxWriter {
  readonly #ring: SharedRing
  readonly #notify: () => void
  readonly #encoder = new ByteWriter()
  #isLastEntryOverflow = false

  /** The member must not have links yet. `notify` must cause a call of `MailboxReader.notified`. */
  constructor({ self, links, outbox, holderRouter }: Modules, { holder, memory }: Mailbox, notify: () => void) {
    this.#ring = new SharedRing(memory)
    this.#notify = notify
    holderRouter.setLocalHolder({ holder, deliver: message => this.put(self, message) })
    links.up.on(({ peer }) => outbox.post(peer, 0, { type: 'confirmsFor', holder }))
    // This replaces the listener of the thread's own near cache. That has no copies, because the thread reads nothing.
    links.listen(['invalidate', 'fill'], (primary, message) => {
      this.put(primary, message)
      if (message.type === 'invalidate') outbox.post(primary, 0, { type: 'invalidated', number: message.number })
    })
  }

  put(primary: PeerId, message: HolderMessage): void {
    const bytes = this.#encode({ type: 'relayed', primary, message })
    if (bytes.length + OVERFLOW_MARK_BYTES <= this.#ring.freeBytes) {
      this.#ring.write(bytes)
      this.#isLastEntryOverflow = false
    } else this.#markOverflow()
    if (this.#ring.claimNotification()) this.#notify()
  }

  /** If the last entry is an overflow mark that the application has not read yet, it covers this message too. */
  #markOverflow(): void {
    if (this.#isLastEntryOverflow && this.#ring.queuedBytes > 0) return
    this.#ring.write(this.#encode({ type: 'overflow' }))
    this.#isLastEntryOverflow = true
  }

  /** The bytes are valid until the next call. */
  #encode(entry: Entry): Uint8Array {
    this.#encoder.cut(0)
    entryField.write(this.#encoder, entry)
    return this.#encoder.finish()
  }
}

/** The side of the application. */
export class MailboxReader {
  readonly mailbox: Mailbox
  readonly #deps: Pick<Modules, 'near' | 'throttledLog'>
  readonly #ring: SharedRing

  constructor(modules: Modules) {
    this.mailbox = { holder: modules.self, memory: ringMemory(MAILBOX_BYTES) }
    this.#deps = modules
    this.#ring = new SharedRing(this.mailbox.memory)
    modules.near.useMailbox(this)
  }

  notified(): void {
    this.#ring.releaseNotification()
    this.drain()
  }

  drain(): void {
    const bytes = this.#ring.takeAll()
    if (bytes !== undefined) this.#applyAll(new ByteReader(bytes))
  }

  #applyAll(from: ByteReader): void {
    const { near, throttledLog } = this.#deps
    try {
      while (from.left > 0) {
        const entry = entryField.read(from)
        if (entry.type === 'overflow') near.dropAll()
        else near.apply(entry.primary, entry.message)
      }
    } catch (err) {
      // The remaining invalidations are confirmed already, so no copy may outlive them.
      near.dropAll()
      throttledLog.error({ err, type: 'mailbox' }, 'an invalidation from the data thread failed inside cachemesh')
    }
  }
}
