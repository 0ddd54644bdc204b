/**
 * Chooses the request rate. On saturated cores, a latency is time in a queue, and says little about the cache.
 *
 * New processes need the most CPU time per request, so their first seconds decide. The rate cannot be computed from one
 * measurement: much of that time is spent once, on compiling code and opening connections, and a higher rate batches
 * more. So each rate is tried, and each trial needs new processes.
 */
import type { ContenderName } from './options.ts'

/** At a lower rate, a phase has too few requests for its percentiles. */
export const RATE_MIN_PER_S = 25
const RATES_PER_S = [200, 100, 70, 50, 35, RATE_MIN_PER_S]
/** Leaves headroom below saturation, because the speed of a machine varies. */
export const TRIAL_UTILIZATION_MAX = 0.75

/** Starts new processes, sends them requests at this rate, and resolves with the peak utilization of the cores. */
export type Trial = (contender: ContenderName, requestsPerS: number) => Promise<number>

/** Returns the highest rate that all contenders pass, or else the lowest, which is not tried. */
export async function chooseRate(contenders: readonly ContenderName[], trial: Trial): Promise<number> {
  const rates = [...RATES_PER_S]
  for (const contender of contenders)
    while (rates.length > 1 && (await trial(contender, rates[0] as number)) > TRIAL_UTILIZATION_MAX) rates.shift()
  return rates[0] as number
}
