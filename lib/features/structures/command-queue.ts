/**
 * Queues heavy commands from other members at their primary, to spread them over several turns. A command is *heavy* if
 * its value is large, or if it can turn a small value into a large value or a large reply.
 *
 * A request may bring hundreds of commands, and each may decode or return a large value. In one turn they would stop
 * this process for seconds, and their replies would not fit into the link.
 *
 *   command ─┬─ it is heavy, and this turn has done enough work ─┬─▶ queue of its sender ─▶ a later turn
 *            ├─ it is heavy, and earlier replies are unsent ─────┤
 *            ├─ a change of its key waits ───────────────────────┘
 *            └─ otherwise ─▶ at once
 *
 * Work is measured in bytes and not in time, so commands are queued only in a burst, however slow the machine is.
 *
 * A `get` or a `clear` never queues, so it may overtake a command that its caller has not awaited.
 */

import { recordName } from '../../base/bytes.ts'
import { uncompressedLength } from '../../base/codec/compression.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { ChangeQueue } from '../../cache/primary/change-applier.ts'
import { changeBytes } from '../../cluster/rpc/frame.ts'
import type { Change, ChangeOf, ChangeWithId } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Store } from '../../store/store.ts'
import { traitOf } from './commands.ts'

/** The budget of work for one turn. Decoding a sorted set of this size takes about 20 ms. */
const TURN_BYTES_MAX = 512 * 1024
/** Work on fewer bytes does not count. */
export const SMALL_BYTES_MAX = 2 * 1024
/** Maximum size of the queued changes of one peer. */
const QUEUED_BYTES_MAX = 32 * 1024 ** 2
const BLOCKED_RETRY_MS = 5

export interface CommandQueueDeps extends Pick<Context, 'clock' | 'meshClock' | 'outbox' | 'topology'> {
  readonly store: Pick<Store, 'valueInPlace'>
}

interface Waiting {
  readonly name: string
  readonly bytes: number
  readonly make: () => void
}

class PeerQueue {
  readonly #waiting: Waiting[] = []
  readonly #lastOfKey = new Map<string, Waiting>()
  #bytes = 0

  get isEmpty(): boolean {
    return this.#waiting.length === 0
  }

  has({ namespace, key }: Change): boolean {
    return this.#lastOfKey.has(recordName(namespace, key))
  }

  add(signed: ChangeWithId, make: () => void): boolean {
    if (this.#bytes >= QUEUED_BYTES_MAX) return false
    const waiting = { name: recordName(signed.change.namespace, signed.change.key), bytes: changeBytes(signed), make }
    this.#waiting.push(waiting)
    this.#lastOfKey.set(waiting.name, waiting)
    this.#bytes += waiting.bytes
    return true
  }

  /** Applies the first change, and returns its size. */
  applyFirst(): number {
    const first = this.#waiting.shift() as Waiting
    if (this.#lastOfKey.get(first.name) === first) this.#lastOfKey.delete(first.name)
    this.#bytes -= first.bytes
    first.make()
    return first.bytes
  }
}

export class CommandQueue implements ChangeQueue {
  readonly #deps: CommandQueueDeps
  readonly #queues = new Map<PeerId, PeerQueue>()
  #workedBytes = 0
  #isScheduled = false

  constructor(deps: CommandQueueDeps) {
    this.#deps = deps
  }

  /** Charges this turn for the bytes that a command has decoded, encoded or returned. */
  worked(bytes: number): void {
    if (bytes <= SMALL_BYTES_MAX) return
    this.#workedBytes += bytes
    this.#schedule()
  }

  get #isBudgetSpent(): boolean {
    return this.#workedBytes >= TURN_BYTES_MAX
  }

  mustWait(peer: PeerId, change: Change): boolean {
    if (this.#queues.size > 0 && this.#queues.get(peer)?.has(change)) return true
    if (change.type !== 'apply') return false
    return (this.#isBudgetSpent || !this.#deps.outbox.hasCapacityForAnswer(peer)) && this.#isHeavy(change)
  }

  #isHeavy({ namespace, key, command }: ChangeOf<'apply'>): boolean {
    if (traitOf(command) === 'enlarges') return true
    const { store, meshClock } = this.#deps
    const found = store.valueInPlace(namespace, key, meshClock.now())
    return found !== undefined && uncompressedLength(found.bytes) > SMALL_BYTES_MAX
  }

  add(peer: PeerId, signed: ChangeWithId, make: () => void): boolean {
    const queue = this.#queues.get(peer) ?? new PeerQueue()
    this.#queues.set(peer, queue)
    this.#schedule()
    return queue.add(signed, make)
  }

  #schedule(isBlocked = false): void {
    if (this.#isScheduled) return
    this.#isScheduled = true
    if (isBlocked) this.#deps.clock.after(BLOCKED_RETRY_MS, () => this.#nextTurn())
    else this.#deps.clock.defer(() => this.#nextTurn())
  }

  #nextTurn(): void {
    const { outbox, topology } = this.#deps
    this.#workedBytes = 0
    // Round robin: a peer moves to the end of the map after each change, so the loop visits it again.
    for (const [peer, queue] of this.#queues) {
      // After a stall, another member may be primary (membership.md M6).
      if (this.#isBudgetSpent || !topology.isCertain()) break
      if (!outbox.hasCapacityForAnswer(peer)) continue
      this.#queues.delete(peer)
      const bytes = queue.applyFirst()
      this.#workedBytes += bytes
      if (!queue.isEmpty) this.#queues.set(peer, queue)
    }
    const isBlocked = !this.#isBudgetSpent
    // New requests get a fresh budget, so that a single command need not wait for a long queue.
    this.#workedBytes = 0
    this.#isScheduled = false
    if (this.#queues.size > 0) this.#schedule(isBlocked)
  }
}
