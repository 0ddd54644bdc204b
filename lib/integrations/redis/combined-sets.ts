/**
 * `SINTER`, `ZUNION` and their relatives. They read several sets one by one, so others may change a set meanwhile. Those
 * with `STORE` in their name then write the result to one more key, in one step.
 */
import type { RunCommand } from '../../index.ts'
import { Turns } from '../server/turns.ts'
import { keyOf, VALUES_BYTES_MAX } from './keys.ts'
import { Pairs, Refusal, type Reply, Score, Unsupported } from './replies.ts'
import {
  countAtLeast,
  integerOf,
  keysBehind,
  numberOf,
  type Request,
  type Session,
  SYNTAX_ERROR,
  wordOf
} from './session.ts'

/** Each member in Latin-1, with its score. In a plain set, all scores are 1. */
type Scores = ReadonlyMap<string, number>
type Join = (a: number, b: number) => number
type Combine = (sets: readonly Scores[], join: Join) => Scores

const JOINS: ReadonlyMap<string, Join> = new Map([
  // Infinity plus -Infinity is NaN, which becomes 0.
  ['SUM', (a, b) => a + b || 0],
  ['MIN', Math.min],
  ['MAX', Math.max]
])
/** Limits on the total members and bytes that one command reads. Two sets of any allowed size fit. */
const MEMBERS_MAX = 2 ** 17
const BYTES_MAX = 2 * VALUES_BYTES_MAX
const TOO_LARGE = `ERR these sets have more than ${MEMBERS_MAX} members or ${BYTES_MAX} bytes together. Name fewer keys.`
/** Maximum number of arguments per call in a transaction. It must be even, because scores and members alternate. */
const ARGUMENTS_MAX = 10_000

export const intersect: Combine = ([first, ...others], join) => {
  const common = [...(first as Scores)].filter(([member]) => others.every(other => other.has(member)))
  const joined = (member: string, score: number): number =>
    others.reduce((sum, other) => join(sum, other.get(member) as number), score)
  return new Map(common.map(([member, score]) => [member, joined(member, score)]))
}

export const unite: Combine = (sets, join) => {
  const all = new Map<string, number>()
  for (const set of sets)
    for (const [member, score] of set) {
      const before = all.get(member)
      all.set(member, before === undefined ? score : join(before, score))
    }
  return all
}

export const subtract: Combine = ([first, ...others]) => {
  const left = new Map(first)
  for (const other of others) for (const member of other.keys()) left.delete(member)
  return left
}

/** `SINTER`, `SUNION` and `SDIFF`. */
export function combineSets(combine: Combine) {
  return async (session: Session, [, ...names]: Request): Promise<Reply> => {
    const members = combine(await readAll(session, names, membersIn), Math.max).keys()
    return new Set([...members].map(bytesOf))
  }
}

export function storeSets(combine: Combine) {
  return async (session: Session, [, target, ...names]: Request): Promise<Reply> => {
    const members = combine(await readAll(session, names, membersIn), Math.max).keys()
    return store(session, target as Buffer, 'SADD', [...members].map(bytesOf))
  }
}

/** `SINTERCARD`. */
export async function countCommon(session: Session, [, count, ...given]: Request): Promise<Reply> {
  const tooMany = "ERR Number of keys can't be greater than number of args"
  const { names, options } = keysBehind(count, given, 'ERR numkeys should be greater than 0', tooMany)
  const { limit } = optionsOf(options, names.length, ['LIMIT'])
  return Math.min(limit, intersect(await readAll(session, names, membersIn), Math.max).size)
}

/** `ZINTER`, `ZUNION` and `ZDIFF`. */
export function combineScores(combine: Combine, ...allowed: readonly string[]) {
  return async (session: Session, [command, ...given]: Request): Promise<Reply> => {
    const { scores, withScores } = await combined(session, command, given, combine, [...allowed, 'WITHSCORES'])
    // Strings in Latin-1 have the order of their bytes.
    const ranked = [...scores].sort(([a, low], [b, high]) => {
      if (low !== high) return low - high
      return a < b ? -1 : 1
    })
    if (!withScores) return ranked.map(([member]) => bytesOf(member))
    return new Pairs(ranked.map(([member, score]) => [bytesOf(member), new Score(textOf(score))]))
  }
}

export function storeScores(combine: Combine, ...allowed: readonly string[]) {
  return async (session: Session, [command, target, ...given]: Request): Promise<Reply> => {
    const { scores } = await combined(session, command, given, combine, allowed)
    const pairs = [...scores].flatMap(([member, score]) => [textOf(score), bytesOf(member)])
    return store(session, target as Buffer, 'ZADD', pairs)
  }
}

/** `ZINTERCARD`. */
export async function countCommonScores(session: Session, [command, ...given]: Request): Promise<Reply> {
  const { scores, limit } = await combined(session, command, given, intersect, ['LIMIT'])
  return Math.min(limit, scores.size)
}

/** `ZRANGESTORE`. */
export async function storeRange(session: Session, [, target, source, ...given]: Request): Promise<Reply> {
  if (given.slice(2).some(word => wordOf(word) === 'WITHSCORES')) throw new Refusal(SYNTAX_ERROR)
  const pairs = await session.cache.transaction(keyOf(source as Buffer), run => {
    const members = run('ZRANGE', ...given) as readonly Buffer[]
    return members.flatMap(member => [run('ZSCORE', member) as string, member])
  })
  return store(session, target as Buffer, 'ZADD', pairs)
}

async function combined(
  session: Session,
  command: Buffer | undefined,
  [count, ...given]: Request,
  combine: Combine,
  allowed: readonly string[]
) {
  const tooFew = `ERR at least 1 input key is needed for '${wordOf(command).toLowerCase()}' command`
  // A count that is not an integer gets the usual error, and not `tooFew`.
  integerOf(count)
  const { names, options } = keysBehind(count, given, tooFew)
  const sets = await readAll(session, names, scoresIn)
  const { weights, join, ...rest } = optionsOf(options, names.length, allowed)
  const weighed = sets.map((set, i) => {
    const weight = weights[i] ?? 1
    return weight === 1 ? set : new Map([...set].map(([member, score]) => [member, score * weight || 0]))
  })
  return { scores: combine(weighed, join), ...rest }
}

function optionsOf(options: Request, keys: number, allowed: readonly string[]) {
  let weights: readonly number[] = []
  let join = JOINS.get('SUM') as Join
  let withScores = false
  let limit = Number.POSITIVE_INFINITY
  for (let i = 0; i < options.length; i++) {
    const word = wordOf(options[i])
    const left = options.length - i - 1
    if (!allowed.includes(word)) throw new Refusal(SYNTAX_ERROR)
    if (word === 'WITHSCORES') withScores = true
    else if (word === 'LIMIT' && left > 0) limit = countAtLeast(0, options[++i], "ERR LIMIT can't be negative") || limit
    else if (word === 'WEIGHTS' && left >= keys) {
      weights = options.slice(i + 1, i + 1 + keys).map(weight => numberOf(weight, 'ERR weight value is not a float'))
      i += keys
    } else if (word === 'AGGREGATE' && JOINS.has(wordOf(options[i + 1]))) join = JOINS.get(wordOf(options[++i])) as Join
    else throw new Refusal(SYNTAX_ERROR)
  }
  return { weights, join, withScores, limit }
}

/** One set after the other, because each may be large. */
async function readAll(
  { cache }: Session,
  names: Request,
  scoresOf: (run: RunCommand) => readonly (readonly [Buffer, number])[]
): Promise<Scores[]> {
  const sets: Scores[] = []
  const turns = new Turns()
  let members = 0
  let bytes = 0
  for (const name of names) {
    const scores = await cache.transaction(keyOf(name), scoresOf)
    members += scores.length
    for (const [member] of scores) bytes += member.length
    if (members > MEMBERS_MAX || bytes > BYTES_MAX) throw new Unsupported(TOO_LARGE)
    sets.push(new Map(scores.map(([member, score]) => [member.toString('latin1'), score])))
    if (turns.shouldYield) await turns.next()
  }
  return sets
}

function membersIn(run: RunCommand): (readonly [Buffer, number])[] {
  return [...run('SMEMBERS')].map(member => [member, 1])
}

/** These commands take plain sets too. */
function scoresIn(run: RunCommand): (readonly [Buffer, number])[] {
  if (run('TYPE') === 'set') return membersIn(run)
  const pairs = run('ZRANGE', 0, -1, 'WITHSCORES') as readonly (readonly [Buffer, string])[]
  return pairs.map(([member, score]) => [member, Number(score.replace('inf', 'Infinity'))])
}

/** Writes the result over the old value of the key, and returns its size. Without members, the key is deleted. */
export function store(
  { cache }: Session,
  target: Buffer,
  command: 'SADD' | 'ZADD',
  given: readonly (string | Buffer)[]
) {
  return cache.transaction(keyOf(target), run => {
    run('DEL')
    let added = 0
    for (let i = 0; i < given.length; i += ARGUMENTS_MAX)
      added += run(command, ...given.slice(i, i + ARGUMENTS_MAX)) as number
    return added
  })
}

function bytesOf(member: string): Buffer {
  return Buffer.from(member, 'latin1')
}

function textOf(score: number): string {
  return String(score).replace('Infinity', 'inf')
}
