/**
 * Warns the operator if the event loop of this process runs late again and again. Other members then wait for the
 * keys of this one, and nothing in their own logs says why.
 *
 * The CPU time tells who is to blame. An event loop that is blocked by its own code computes for as long as it is
 * late. A process that has computed for less than half of that was waiting: nearly always for a CPU that others had.
 */
import type { Logger } from '../ports/runtime.ts'

/** A shorter delay is usual on a machine with other work. */
const LATE_MS = 50
const WINDOW_MS = 60_000
/** A process that blocks its event loop for 100 ms twice a second has about thirty late ticks in a minute. */
const LATE_TICKS_MAX = 15

const BLOCKED = `the event loop of this process was blocked for more than ${LATE_MS} ms again and again in the last minute, and other processes wait meanwhile: for its keys, and for it to confirm their writes; look for what blocks it, or let a separate thread answer them with createMesh({ thread: true })`
const STARVED =
  'this process gets too little CPU time: it ran late again and again in the last minute, though it computed little, and other processes wait for its keys meanwhile; give its machine or container more CPU time. If there is enough, look for calls that wait, such as execSync'

export class BusyWarning {
  readonly #log: Logger
  #windowFromMs = 0
  /** The late ticks in this window, and the sums of their delays and of the CPU time. */
  #late = { ticks: 0, ms: 0, cpuMs: 0 }
  /** Each message is said once. */
  readonly #said = new Set<string>()

  constructor(log: Logger) {
    this.#log = log
  }

  /** A tick of membership ran, and was late by this time. `cpuMs` is what the process has used since the last one. */
  ticked(lateMs: number, cpuMs: number, nowMs: number): void {
    if (nowMs - this.#windowFromMs >= WINDOW_MS) {
      this.#windowFromMs = nowMs
      this.#late = { ticks: 0, ms: 0, cpuMs: 0 }
    }
    if (lateMs < LATE_MS) return
    this.#late.ticks++
    this.#late.ms += lateMs
    this.#late.cpuMs += cpuMs
    if (this.#late.ticks < LATE_TICKS_MAX) return
    this.#say(this.#late.cpuMs < this.#late.ms / 2 ? STARVED : BLOCKED)
  }

  /** A few long waits have begun a grace (membership.md M4). The operator must know why a lost machine is found late. */
  starved(): void {
    this.#say(STARVED)
  }

  #say(message: string): void {
    if (this.#said.has(message)) return
    this.#said.add(message)
    this.#log.warn({ code: 'CACHEMESH_BUSY' }, message)
  }
}
