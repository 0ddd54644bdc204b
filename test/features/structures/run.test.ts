/** A value that goes from command to command is the same as one that is decoded for each. */
import { expect, it } from 'vitest'
import { defaultCodec } from '../../../lib/base/codec/values.ts'
import { COMMAND_NAMES } from '../../../lib/features/structures/commands.ts'
import { LiveValues } from '../../../lib/features/structures/live-values.ts'
import { type LiveValue, run, step } from '../../../lib/features/structures/run.ts'
import { Dice } from '../../property/fuzz/dice.ts'

const NAMES = ['a', 'b', 'c', 'd', 'e', '\0', 'é']
const COMMANDS: Readonly<Record<string, (dice: Dice) => readonly string[]>> = {
  HSET: dice => [name(dice), 'x'.repeat(dice.below(50))],
  HDEL: dice => [name(dice), name(dice)],
  HINCRBY: dice => [name(dice), '1'],
  SADD: dice => [name(dice), name(dice)],
  SPOP: () => ['2'],
  ZADD: dice => [String(dice.below(5)), name(dice), '-0', name(dice)],
  ZRANGE: () => ['0', '-1', 'WITHSCORES'],
  ZREMRANGEBYRANK: () => ['0', '0'],
  LPUSH: dice => Array.from({ length: dice.chance(0.005) ? 1_500 : 2 }, () => name(dice)),
  RPUSH: dice => [name(dice)],
  LREM: dice => ['0', name(dice)],
  LTRIM: () => ['1', '5'],
  LSET: dice => ['-1', name(dice)],
  LINSERT: dice => ['AFTER', name(dice), name(dice)],
  DEL: () => []
}

function name(dice: Dice): string {
  return dice.pick(NAMES)
}

it('keeps the bytes equal to the value', { tags: ['long'] }, () => {
  const dice = new Dice('live values')
  let bytes: Uint8Array | undefined
  let live: LiveValue | undefined
  let value: unknown
  let edits = 0
  for (let i = 0; i < 10_000; i++) {
    const command = dice.pick(Object.keys(COMMANDS))
    if (command === 'DEL' && dice.chance(0.98)) continue
    const given = (COMMANDS[command] as (dice: Dice) => readonly string[])(dice).map(word => Buffer.from(word))
    const terms = { now: 0, meshNow: 0, bytesMax: 1e6, random: { integer: () => 0 } }
    const expiresAt = Number.POSITIVE_INFINITY
    const before = bytes && Buffer.from(bytes)
    const result = run(command, given, bytes && { bytes, codec: defaultCodec, expiresAt, live }, terms)
    expect(bytes && Buffer.from(bytes), 'the old bytes stay as they are').toEqual(before)
    live = result.live
    const { change } = result
    if (result.refusal === '') {
      const copy = value === undefined ? undefined : { value, expiresAt, tags: [] }
      const { reply, after } = step(command, given, copy, terms, 0)
      expect(defaultCodec.decode(result.reply)).toEqual(reply)
      value = after?.value
    }
    if (change === 'delete') bytes = undefined
    else if (change !== undefined) {
      if (live !== undefined && bytes?.buffer === change.bytes.buffer) edits++
      bytes = change.bytes
    }
    expect(bytes && defaultCodec.decode(bytes)).toEqual(value)
    // Now and then another member has changed the value, or a read has decoded it.
    if (dice.chance(0.05)) live = undefined
  }
  expect(edits).toBeGreaterThan(100)
})

it.each([
  [new Map<unknown, unknown>([[1, {}]])],
  [
    new Map<unknown, unknown>([
      ['a', 1],
      [{}, 'b']
    ])
  ],
  [new Set([1, {}])],
  [[Buffer.from('a'), {}, 'b']],
  [new Map()],
  [null]
])('answers or refuses all commands on %j, which only Node can store', value => {
  const bytes = defaultCodec.encode(value, { cache: '', key: '' })
  const terms = { now: 0, meshNow: 0, bytesMax: 1e6, random: { integer: () => 0 } }
  for (const name of COMMAND_NAMES)
    for (const words of [[], ['0'], ['0', '1'], ['a', '1'], ['0', '1', 'WITHSCORES'], ['AFTER', 'b', 'a']]) {
      const given = words.map(word => Buffer.from(word))
      expect(run(name, given, { bytes, codec: defaultCodec, expiresAt: 1 }, terms).refusal).toMatch(/^$|^[A-Z]+ /)
    }
})

it.each([
  ['SRANDMEMBER', ['-20'], new Set(['x'.repeat(2 ** 20)])],
  ['HRANDFIELD', ['-20', 'WITHVALUES'], new Map([['a', 'x'.repeat(2 ** 20)]])],
  ['HMGET', Array(20).fill('a'), new Map([['a', Buffer.alloc(2 ** 20)]])]
])('refuses to repeat a large part in the reply of %s', (name, words, value) => {
  const terms = { now: 0, meshNow: 0, bytesMax: 1e6, random: { integer: () => 0 } }
  const given = words.map(word => Buffer.from(word))
  expect(() => step(name, given, { value, expiresAt: 1, tags: [] }, terms, 0)).toThrow(/^ERR the reply has more than/)
})

it.each([
  ['many small values', 40_000, 1],
  ['values with many small parts', 20, 60_000]
])('does not keep all of %s decoded', (_, count, parts) => {
  const values = new LiveValues()
  const live = { value: Array(parts).fill(Buffer.of(1)) }
  const bytes = new Uint8Array(3 * parts)
  const placeOf = (i: number) => ({ namespace: 'lists', key: String(i), stamp: 1 })
  for (let i = 1; i <= count; i++) values.keep(placeOf(i), 1, live, bytes)
  expect([1, count].map(i => values.take(placeOf(i)) === live)).toEqual([false, true])
})

const TERMS = { now: 0, meshNow: 0, bytesMax: 1e6, random: { integer: () => 0 } }

it.each(['RPUSH', 'HSET', 'HINCRBY', 'HINCRBYFLOAT'])('a part of %s holds no memory but its own', command => {
  const { live } = run(command, [Buffer.from('1'), Buffer.from('2')], undefined, TERMS)
  const [part] = ((live as LiveValue).value as Buffer[]).values()
  expect(part?.buffer.byteLength).toBe(1)
})

it('a new structure has little space to grow, because that space is not counted', () => {
  const { live } = run('RPUSH', [Buffer.alloc(20_000)], undefined, TERMS)
  expect(live?.growing?.buffer.byteLength).toBeLessThan(22_000)
})
