/**
 * Samples the mesh once a second while the dashboard has a viewer. All viewers share the samples, so ten open pages
 * cost the members no more than one.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { isMeshError, type Mesh } from '../../index.ts'
import { reportTimeoutMs } from '../shared/stragglers.ts'
import type { Journal } from './journal.ts'
import { type Sample, Tallies } from './sample.ts'

const PERIOD_MS = 1_000
const REPORT_MS_MAX = 500

export class Sampler {
  readonly #mesh: Mesh
  readonly #journal: Pick<Journal, 'write' | 'noteWarnings'>
  readonly #onSample: (sample: Sample) => void
  readonly #onEnd: () => void
  readonly #tallies = new Tallies()
  #run = new AbortController()
  #taking: Promise<Sample> | undefined
  #last: Sample | undefined
  /** Records that have moved since the last second without any. */
  #moved = 0

  /** `onEnd` is called when no sample will follow, for example because this member has left the mesh. */
  constructor(
    mesh: Mesh,
    journal: Pick<Journal, 'write' | 'noteWarnings'>,
    onSample: (sample: Sample) => void,
    onEnd: () => void
  ) {
    this.#mesh = mesh
    this.#journal = journal
    this.#onSample = onSample
    this.#onEnd = onEnd
  }

  /** Undefined if it is too old to show. */
  get lastSample(): Sample | undefined {
    return this.#last !== undefined && Date.now() - this.#last.at < 2 * PERIOD_MS ? this.#last : undefined
  }

  start(): void {
    this.#run = new AbortController()
    void this.#sampleUntil(this.#run.signal)
  }

  stop(): void {
    this.#run.abort()
  }

  /** The last sample, or a new one if that is older than a second. */
  current(): Promise<Sample> {
    const isFresh = this.#last !== undefined && Date.now() - this.#last.at < PERIOD_MS
    return isFresh ? Promise.resolve(this.#last as Sample) : this.#take()
  }

  async #sampleUntil(stopped: AbortSignal): Promise<void> {
    while (!stopped.aborted) {
      const beganMs = performance.now()
      try {
        const sample = await this.#take()
        if (!stopped.aborted) this.#onSample(sample)
      } catch (error) {
        // The dashboard must never take the application down, whatever a member has reported.
        const why = error instanceof Error ? error : new Error(String(error))
        if (!isMeshError(error)) process.emitWarning(why)
        this.#journal.write('warning', why.message)
        return this.#onEnd()
      }
      await sleep(Math.max(0, PERIOD_MS - (performance.now() - beganMs)), undefined, { ref: false })
    }
  }

  /** Concurrent callers share one sample. */
  #take(): Promise<Sample> {
    this.#taking ??= this.#collect().finally(() => {
      this.#taking = undefined
    })
    return this.#taking
  }

  async #collect(): Promise<Sample> {
    const reports = await this.#mesh.allMemberStats({ timeout: reportTimeoutMs(this.#mesh.members, REPORT_MS_MAX) })
    this.#last = this.#tallies.sample(this.#mesh, reports, Date.now(), performance.now())
    this.#journal.noteWarnings(this.#mesh.members, reports)
    this.#noteMoves(this.#tallies.moved)
    return this.#last
  }

  /** Writes one line when a move of keys has completed. */
  #noteMoves(moved: number): void {
    if (moved === 0 && this.#moved > 0) {
      const values = this.#moved === 1 ? '1 value has' : `${this.#moved.toLocaleString('en')} values have`
      this.#journal.write('mesh', `${values} moved between members`)
      this.#moved = 0
    } else this.#moved += moved
  }
}
