/** Durations, sizes and counts as people read them, with one number and its unit. */

const MS_PER = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 } as const
const BYTES_PER_UNIT = 1024
const SIZES = ['B', 'KB', 'MB', 'GB', 'TB'] as const
/** The units of a duration, each with the milliseconds from which on it is used. */
const TIMES = [
  ['d', 86_400_000],
  ['h', 3_600_000],
  ['min', 60_000],
  ['s', 1_000],
  ['ms', 1]
] as const

/** The milliseconds of a string like '30s', or undefined if it is none. */
export function msOf(text: string): number | undefined {
  const match = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)$/.exec(text)
  return match === null ? undefined : Number(match[1]) * MS_PER[match[2] as keyof typeof MS_PER]
}

/** Clock skew between machines can make an elapsed time negative, which is shown as 0. */
export function timeText(ms: number): string {
  const [unit, msPerUnit] = TIMES.find(([, from]) => ms >= from) ?? ['ms', 1]
  return `${Math.max(0, Math.floor(ms / msPerUnit))} ${unit}`
}

export function sizeText(bytes: number): string {
  let size = bytes
  let unit = 0
  while (size >= BYTES_PER_UNIT && unit < SIZES.length - 1) {
    size /= BYTES_PER_UNIT
    unit++
  }
  return `${short(size)} ${SIZES[unit]}`
}

/** A rate or a count. Small rates keep a digit, so that one read in five seconds does not look like none. */
export function short(number: number): string {
  return number.toLocaleString('en', { maximumFractionDigits: number < 10 ? 1 : 0 })
}
