/**
 * Warns the operator if the event loop of this process keeps lagging. Other members then wait for this one's
 * keys, and nothing in their own logs shows why.
 *
 * CPU time distinguishes the two causes. An event loop that is blocked by its own code uses the CPU for as long as it
 * is late. A process that has used less than half of that was waiting, nearly always for a CPU that others were using.
 */
import type { Logger } from '../../base/ports/runtime.ts'
import { LAG_MS, type Tick } from './tick.ts'

const WINDOW_MS = 60_000
/** A process that blocks its event loop for 100 ms twice a second has about thirty late ticks in a minute. */
const LATE_TICKS_MAX = 15

const BLOCKED = `the event loop of this process was blocked for more than ${LAG_MS} ms again and again in the last minute, and other processes wait meanwhile: for its keys, and for it to confirm their writes; look for what blocks it, or let a separate thread answer them with createMesh({ thread: true })`
const STARVED =
  'this process gets too little CPU time: it ran late again and again in the last minute, though it computed little, and other processes wait for its keys meanwhile; give its machine or container more CPU time. If there is enough, look for calls that wait, such as execSync'

export class LagWarning {
  readonly #log: Logger
  #windowFromMs = 0
  /** The late ticks in this window, and the sums of their delays and of the CPU time. */
  #late = { ticks: 0, ms: 0, cpuMs: 0 }
  /** Each message is logged only once. */
  readonly #logged = new Set<string>()

  constructor(log: Logger) {
    this.#log = log
  }

  ticked({ lateMs, cpuMs, atMs: nowMs }: Tick): void {
    if (nowMs - this.#windowFromMs >= WINDOW_MS) {
      this.#windowFromMs = nowMs
      this.#late = { ticks: 0, ms: 0, cpuMs: 0 }
    }
    if (lateMs < LAG_MS) return
    this.#late.ticks++
    this.#late.ms += lateMs
    this.#late.cpuMs += cpuMs
    if (this.#late.ticks < LATE_TICKS_MAX) return
    this.#warnOnce(this.#late.cpuMs < this.#late.ms / 2 ? STARVED : BLOCKED)
  }

  /**
   * Called while this member is starved (membership.md M4). The warning explains why lost machines are detected late.
   */
  starved(): void {
    this.#warnOnce(STARVED)
  }

  #warnOnce(message: string): void {
    if (this.#logged.has(message)) return
    this.#logged.add(message)
    this.#log.warn({ code: 'CACHEMESH_LAGGING' }, message)
  }
}
