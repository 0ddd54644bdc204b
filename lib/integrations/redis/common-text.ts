/** `LCS`: the longest common subsequence of two values. */
import { bytesOf, isStructure, valuesOf } from './keys.ts'
import { Refusal, type Reply, Unsupported } from './replies.ts'
import { integerOf, optionsIn, type Request, type Session } from './session.ts'

/** Limits the product of both lengths. The algorithm is quadratic, and blocks the event loop. */
const PAIRS_MAX = 2 ** 22

interface Match {
  /** The first byte in both values. */
  readonly from: readonly [number, number]
  readonly length: number
}

export async function findCommonText({ cache }: Session, [, ...given]: Request): Promise<Reply> {
  const values = await valuesOf(cache, given.slice(0, 2))
  if (values.some(isStructure)) throw new Refusal('ERR The specified keys must contain string values')
  const options = optionsIn(given.slice(2), { LEN: 0, IDX: 0, WITHMATCHLEN: 0, MINMATCHLEN: 1 })
  const lengthMin = integerOf(options.get('MINMATCHLEN')?.at(-1) ?? Buffer.from('0'))
  if (options.has('LEN') && options.has('IDX'))
    throw new Refusal('ERR If you want both the length and indexes, please just use IDX.')
  const [a, b] = values.map(value => Buffer.from(bytesOf(value ?? ''))) as [Buffer, Buffer]
  const matches = matchesOf(a, b)
  const length = matches.reduce((sum, match) => sum + match.length, 0)
  if (options.has('LEN')) return length
  if (!options.has('IDX'))
    return Buffer.concat(matches.map(({ from: [at], length }) => a.subarray(at, at + length)).reverse())
  const shown = matches
    .filter(match => match.length >= lengthMin)
    .map(({ from, length }) => [
      ...from.map(at => [at, at + length - 1]),
      ...(options.has('WITHMATCHLEN') ? [length] : [])
    ])
  return new Map<Reply, Reply>([
    ['matches', shown],
    ['len', length]
  ])
}

/** The parts of the common string, from the last one to the first. */
function matchesOf(a: Buffer, b: Buffer): Match[] {
  if (a.length * b.length > PAIRS_MAX) throw new Unsupported('ERR the values are too long for LCS')
  const width = b.length + 1
  /** The length for the first `i` bytes of `a` and the first `j` of `b`. */
  const lengths = new Uint32Array((a.length + 1) * width)
  const lengthAt = (i: number, j: number): number => lengths[i * width + j] as number
  for (let i = 1; i <= a.length; i++)
    for (let j = 1; j <= b.length; j++)
      lengths[i * width + j] =
        a[i - 1] === b[j - 1] ? lengthAt(i - 1, j - 1) + 1 : Math.max(lengthAt(i - 1, j), lengthAt(i, j - 1))
  const matches: Match[] = []
  let i = a.length
  let j = b.length
  while (i > 0 && j > 0) {
    let length = 0
    while (i > length && j > length && a[i - length - 1] === b[j - length - 1]) length++
    i -= length
    j -= length
    if (length > 0) matches.push({ from: [i, j], length })
    else if (lengthAt(i - 1, j) > lengthAt(i, j - 1)) i--
    else j--
  }
  return matches
}
