/** Reads the options of integrations that are durations, as the core reads its own. */
import { type Duration, MeshError } from '../../index.ts'
import { msOf } from './amounts.ts'

/** NaN if it is no duration. The caller checks the range, and `what` names the option in an error. */
export function durationMsOf(given: Duration, what: string): number {
  if (typeof given === 'number') return given
  if (typeof given === 'string') return msOf(given) ?? Number.NaN
  if (!isTemporalDuration(given)) return Number.NaN
  const { years, months, weeks, days } = given
  if (years === 0 && months === 0) return given.with({ weeks: 0, days: 7 * weeks + days }).total('milliseconds')
  throw new MeshError(
    'ERR_MESH_OPTION',
    `Expected ${what} to be a duration without months or years, got ${given}. Their length varies, so write it in days.`
  )
}

export function isTemporalDuration(given: unknown): given is Temporal.Duration {
  return Object.prototype.toString.call(given) === '[object Temporal.Duration]'
}
