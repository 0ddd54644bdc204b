/** Numbers and times as people read them, and the elements that show them. */

const KB = 1024
const MB = 1024 ** 2
const GB = 1024 ** 3
const TIME_UNITS = [
  [86_400_000, 'days'],
  [3_600_000, 'h'],
  [60_000, 'min'],
  [1_000, 's']
]
const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const small = new Intl.NumberFormat('en', { maximumFractionDigits: 1 })
const tiny = new Intl.NumberFormat('en', { maximumSignificantDigits: 2 })
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 2 })
const tick = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })
const time = new Intl.DateTimeFormat('en', { hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' })

export const countText = count => whole.format(count)
/** At most four letters, for narrow places. */
export const shortText = count => short.format(count)
export const tickText = count => tick.format(count)
/** Two digits are enough for a duration. */
export const tinyText = ms => tiny.format(ms)
export const rateText = rate => (rate > 0 && rate < 10 ? small : whole).format(rate)
export const percentText = share => `${small.format(share * 100)} %`
/** One of 300 members has a third of a percent. */
export const shareText = share => `${(share < 0.03 ? small : whole).format(share * 100)} %`
export const timeText = at => time.format(at)
export const keyText = key => (typeof key === 'string' ? key : JSON.stringify(key))

function byteUnitOf(bytes) {
  if (bytes < MB) return [KB, 'KB']
  return bytes < GB ? [MB, 'MB'] : [GB, 'GB']
}

export function bytesText(bytes) {
  const [unit, name] = byteUnitOf(bytes)
  return `${(bytes < 10 * unit ? small : whole).format(bytes / unit)} ${name}`
}

/** A total of time, in the largest unit that leaves at least two of it. */
export function durationText(ms) {
  const [unit, name] = TIME_UNITS.find(([unit]) => ms >= 2 * unit) ?? [1, 'ms']
  return `${(ms < 10 * unit ? small : whole).format(ms / unit)} ${name}`
}

export const byId = id => document.getElementById(id)

/** Makes an element. Strings are never read as HTML, because keys come from the users of the application. */
export function element(name, className, ...children) {
  const made = document.createElement(name)
  if (className) made.className = className
  made.append(...children)
  return made
}

/** Changes a text only if it differs, so that screen readers and text selections are not disturbed. */
export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text
}

export const prefersStill = matchMedia('(prefers-reduced-motion: reduce)')
export const prefersDark = matchMedia('(prefers-color-scheme: dark)')

/** A colour of the style sheet, for canvases. */
export const colour = name => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim()
