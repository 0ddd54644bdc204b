/** Adds numbers exactly. So 0.1 + 0.2 is 0.3, and a whole number is refused where it would be rounded. */
import { Refusal } from './outcome.ts'

const NUMBER = /^([-+]?)(\d*)(?:\.(\d*))?(?:e([-+]?\d{1,3}))?$/i
const NOT_A_NUMBER = 'ERR value is not a valid float'
const LENGTH_MAX = 400
/** Digits behind the point. Redis writes as many. */
const DIGITS = 17

export function exactSum(a: number, b: number): number {
  if (Number.isSafeInteger(a) && Number.isSafeInteger(b) && Number.isSafeInteger(a + b)) return a + b
  throw new Refusal('ERR increment or decrement would overflow')
}

/** `refusal` is for an `a` that is no number. */
export function sumOf(a: string, b: string, refusal = NOT_A_NUMBER): string {
  const more = unitsOf(b, NOT_A_NUMBER)
  const total = unitsOf(a, refusal) + more
  const digits = String(total < 0n ? -total : total).padStart(DIGITS + 1, '0')
  const whole = digits.slice(0, -DIGITS)
  const fraction = digits.slice(-DIGITS).replace(/0+$/, '')
  return `${total < 0n ? '-' : ''}${whole}${fraction === '' ? '' : `.${fraction}`}`
}

/** The number in units of the last digit, which is rounded. */
function unitsOf(text: string, refusal: string): bigint {
  const [, sign, whole = '', fraction = '', power = '0'] = (text.length <= LENGTH_MAX && NUMBER.exec(text)) || []
  if (/^[-+]?inf(inity)?$/i.test(text)) throw new Refusal('ERR increment would produce NaN or Infinity')
  if (whole + fraction === '') throw new Refusal(refusal)
  const digits = BigInt(whole + fraction)
  const shift = DIGITS + Number(power) - fraction.length
  const units = shift >= 0 ? digits * 10n ** BigInt(shift) : (digits / 10n ** BigInt(-shift - 1) + 5n) / 10n
  return sign === '-' ? -units : units
}
