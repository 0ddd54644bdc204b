/** Ranges of members in a sorted set, and of places in any list. */
import { integerOf, Refusal, textOf } from './outcome.ts'
import { bytesOfName } from './parts.ts'

/** A member with its score. */
export type Ranked = readonly [member: string, score: number]

/** The pattern is unambiguous. Otherwise a long string would cause catastrophic backtracking, and block the process. */
const NUMBER = /^[-+]?(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?$/i
const INFINITE = /^([-+]?)inf(inity)?$/i

export function scoreOf(text: string, refusal = 'ERR value is not a valid float'): number {
  const sign = INFINITE.exec(text)?.[1]
  if (sign !== undefined) return sign === '-' ? Number.NEGATIVE_INFINITY : Number.POSITIVE_INFINITY
  if (NUMBER.test(text) && Number.isFinite(Number(text))) return Number(text)
  throw new Refusal(refusal)
}

/** One end of a range. */
interface Bound {
  /** Negative for members below the end, 0 at the end, and positive above it. */
  compare(member: Ranked): number
  /** The end itself is outside. */
  readonly isOpen: boolean
}

const BOUNDS = {
  /** `1.5`, `(1.5` or `-inf`. */
  score(given: Buffer): Bound {
    const text = textOf(given)
    const limit = scoreOf(text.replace(/^\(/, ''), 'ERR min or max is not a float')
    return { isOpen: text.startsWith('('), compare: ([, score]) => Number(score > limit) - Number(score < limit) }
  },
  /** `[ada`, `(ada`, `-` or `+`. */
  name(given: Buffer): Bound {
    const text = textOf(given)
    if (text === '-' || text === '+') return { isOpen: false, compare: () => (text === '-' ? 1 : -1) }
    if (!/^[[(]/.test(text)) throw new Refusal('ERR min or max not valid string range item')
    const limit = given.subarray(1)
    return { isOpen: text.startsWith('('), compare: ([member]) => Buffer.compare(bytesOfName(member), limit) }
  }
}

/** The first place in a list where this holds. It must hold for all places behind it too. */
export function firstPlace<T>(items: readonly T[], holds: (item: T) => boolean): number {
  let from = 0
  let to = items.length
  while (from < to) {
    const middle = (from + to) >>> 1
    if (holds(items[middle] as T)) to = middle
    else from = middle + 1
  }
  return from
}

/** The first place of a range, and the place behind its last one. A range may be large, so it is not copied. */
export type Places = readonly [start: number, end: number]

/** Finds a range in the order of the members. */
export type Select = (members: readonly Ranked[]) => Places

export function selectBetween(by: keyof typeof BOUNDS, low: Buffer, high: Buffer): Select {
  const from = BOUNDS[by](low)
  const to = BOUNDS[by](high)
  return members => {
    const start = firstPlace(members, member => from.compare(member) >= (from.isOpen ? 1 : 0))
    const end = firstPlace(members, member => to.compare(member) >= (to.isOpen ? 0 : 1))
    return [start, Math.max(start, end)]
  }
}

/** Both ends belong to the range, and a negative one counts from the end. */
export function placesBetween(first: Buffer | undefined, last: Buffer | undefined) {
  const from = integerOf(first)
  const to = integerOf(last)
  return ({ length }: readonly unknown[]): Places => {
    const start = from < 0 ? Math.max(0, from + length) : Math.min(from, length)
    const end = to < 0 ? to + length + 1 : Math.min(to + 1, length)
    return [start, Math.max(start, end)]
  }
}
