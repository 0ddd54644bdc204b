/**
 * Measures how busy the cores of the machine are. Everything that is not idle time counts: the servers, the proxy, the
 * load generator, PostgreSQL, other programs, and the time that a hypervisor gives to other guests.
 */
import { cpus } from 'node:os'
import { sumOf } from '../app/figures.ts'

const SAMPLE_EVERY_MS = 250
/** A starting process can fill the cores for a moment at any request rate, so a shorter peak says little about the rate. */
export const PEAK_MS = 2_000

export interface CoreSample {
  readonly atMs: number
  /** The idle time since the machine has started, as the mean of its cores. */
  readonly idleMs: number
}

/** Shares of the time of all cores, from 0 to 1. */
export interface Utilization {
  readonly mean: number
  /** In the busiest `PEAK_MS`. */
  readonly peak: number
}

export async function utilizationDuring(work: Promise<unknown>): Promise<Utilization> {
  const samples = [sampleCores()]
  const timer = setInterval(() => samples.push(sampleCores()), SAMPLE_EVERY_MS)
  await work.finally(() => clearInterval(timer))
  return utilizationOf([...samples, sampleCores()])
}

export function utilizationOf(samples: readonly CoreSample[]): Utilization {
  const mean = busyShare(samples[0] as CoreSample, samples.at(-1) as CoreSample)
  const windows = samples.flatMap(from => {
    const to = samples.find(({ atMs }) => atMs >= from.atMs + PEAK_MS)
    return to === undefined ? [] : [busyShare(from, to)]
  })
  return { mean, peak: Math.max(mean, ...windows) }
}

/** The kernel reports idle time in steps of 10 ms, so it can exceed the time that has passed. */
function busyShare(from: CoreSample, to: CoreSample): number {
  return Math.max(0, 1 - (to.idleMs - from.idleMs) / (to.atMs - from.atMs))
}

function sampleCores(): CoreSample {
  const cores = cpus()
  return { atMs: performance.now(), idleMs: sumOf(cores, ({ times }) => times.idle) / cores.length }
}
