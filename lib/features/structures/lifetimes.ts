/** Commands that change only how long a value lives, and the times in all commands. */
import { type Command, type CommandArguments, integerOf, type Outcome, Refusal, textOf, wordOf } from './outcome.ts'

/** Redis counts milliseconds in 64 bits. */
const MS_MAX = 2 ** 63

/** The time as milliseconds since 1970. `unit` is one of `EX`, `PX`, `EXAT` and `PXAT`. */
function timeOf(unit: string, given: Buffer | undefined, now: number, command: string): number {
  const ms = integerOf(given) * (unit.startsWith('P') ? 1 : 1_000)
  const time = unit.endsWith('AT') ? ms : ms + now
  // Nothing was added to it, so it has 64 bits like the argument. Rounded it may seem to have more.
  if (unit === 'PXAT' || (Math.abs(ms) < MS_MAX && time < MS_MAX)) return time
  throw invalidTime(command)
}

/** Like `timeOf`, for a command that refuses 0 and less. */
export function futureOf(unit: string, given: Buffer | undefined, now: number, command: string): number {
  if (integerOf(given) > 0) return timeOf(unit, given, now, command)
  throw invalidTime(command)
}

function invalidTime(command: string): Refusal {
  return new Refusal(`ERR invalid expire time in '${command}' command`)
}

/** A time that has passed deletes the value. */
export function expire(name: string, unit: string): Command {
  return ([given, ...options], held, { now }): Outcome => {
    const { isNew, isReplaced, isLater, isEarlier } = conditionsOf(options)
    const time = timeOf(unit, given, now, name)
    if (held === undefined) return { reply: 0 }
    const { expiresAt } = held
    const hasEnd = expiresAt !== Number.POSITIVE_INFINITY
    const isRefused =
      (isNew && hasEnd) || (isReplaced && !hasEnd) || (isLater && time <= expiresAt) || (isEarlier && time >= expiresAt)
    if (isRefused) return { reply: 0 }
    return { reply: 1, change: time <= now ? 'delete' : { lifetime: time } }
  }
}

function conditionsOf(options: CommandArguments) {
  const words = options.map(wordOf)
  const unknown = words.findIndex(word => !['NX', 'XX', 'GT', 'LT'].includes(word))
  if (unknown !== -1) throw new Refusal(`ERR Unsupported option ${textOf(options[unknown])}`)
  const isNew = words.includes('NX')
  const isReplaced = words.includes('XX')
  const isLater = words.includes('GT')
  const isEarlier = words.includes('LT')
  if (isNew && (isReplaced || isLater || isEarlier))
    throw new Refusal('ERR NX and XX, GT or LT options at the same time are not compatible')
  if (isLater && isEarlier) throw new Refusal('ERR GT and LT options at the same time are not compatible')
  return { isNew, isReplaced, isLater, isEarlier }
}

export const persist: Command = (_, held) => {
  if (held === undefined || held.expiresAt === Number.POSITIVE_INFINITY) return { reply: 0 }
  return { reply: 1, change: { lifetime: Number.POSITIVE_INFINITY } }
}

/** The time until the value expires, in units of `unitMs`. A stale value has no time left. */
export function timeLeft(unitMs: number): Command {
  return (_, held, { now }) => {
    if (held === undefined) return { reply: -2 }
    const leftMs = Math.max(0, held.expiresAt - now)
    return { reply: leftMs === Number.POSITIVE_INFINITY ? -1 : Math.round(leftMs / unitMs) }
  }
}

/** When the value expires, in units of `unitMs` since 1970. */
export function endTime(unitMs: number): Command {
  return (_, held) => {
    if (held === undefined) return { reply: -2 }
    return { reply: held.expiresAt === Number.POSITIVE_INFINITY ? -1 : Math.round(held.expiresAt / unitMs) }
  }
}
