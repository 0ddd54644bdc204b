import { describe, expect, it } from 'vitest'
import { ByteReader, ByteWriter, Malformed } from '../../../../lib/base/bytes.ts'
import { object, since, text } from '../../../../lib/cluster/rpc/fields.ts'
import { FrameBuilder, readFrame } from '../../../../lib/cluster/rpc/frame.ts'
import { KEYS_MAX, MESSAGE_TYPES, type MemberFields, type Message } from '../../../../lib/cluster/rpc/messages.ts'
import { record } from '../../../support/member-record.ts'
import { READ } from './read-request.ts'

/** Frames that a member must refuse. `test/property/fuzz` sends random frames, and each message with random fields. */
const KEPT = {
  negative: false,
  stamp: 1,
  expiresAtMs: 1,
  tags: new Uint8Array(),
  loadMs: 1,
  readLease: undefined,
  failedAt: undefined
}

function frameOf(messages: readonly Message[], head = { clockMs: 1, viewHash: 2 }): Uint8Array {
  const builder = new FrameBuilder()
  for (const [call, message] of messages.entries()) builder.add(call, message)
  return builder.finish(head)
}

describe('frames', () => {
  it.each([
    ['no bytes', Uint8Array.of()],
    ['another magic byte', Uint8Array.from([0, ...frameOf([]).slice(1)])],
    ['another wire version', Uint8Array.from([0xca, 0, ...frameOf([]).slice(2), 9])],
    ['a clock of NaN', frameOf([], { clockMs: Number.NaN, viewHash: 0 })],
    ['an infinite clock', frameOf([], { clockMs: Number.POSITIVE_INFINITY, viewHash: 0 })],
    ['a view hash of NaN', frameOf([], { clockMs: 0, viewHash: Number.NaN })],
    ['a length beyond the end', Uint8Array.from([...frameOf([]), 255, 255, 255, 0])],
    ['an unknown kind of message', Uint8Array.from([...frameOf([]), 5, 0, 0, 0, 250, 0, 0, 0, 0])],
    [
      'an extra byte in a message',
      Uint8Array.from([...frameOf([]), 6, 0, 0, 0, MESSAGE_TYPES.indexOf('absent'), 0, 0, 0, 0, 9])
    ]
  ])('with %s are malformed', (_, input) => {
    expect(() => readFrame(input)).toThrow(Malformed)
  })

  it('refuse NaN in a message, because every comparison with it is false', () => {
    const started = { type: 'regionStarted', sinceMs: Number.NaN } as const
    expect(() => readFrame(frameOf([started]))).toThrow(/NaN/)
  })

  it('refuse a list that claims four billion members', () => {
    const updates = Uint8Array.of(9, 0, 0, 0, MESSAGE_TYPES.indexOf('updates'), 0, 0, 0, 0, 255, 255, 255, 255)
    const claims = Buffer.concat([frameOf([]), updates])
    expect(() => readFrame(claims)).toThrow(/members of 4294967295/)
  })

  it.each([
    ['key', { ...READ, key: 'x'.repeat(9_000) }],
    ['namespace', { ...READ, namespace: 'x'.repeat(3_000) }],
    [
      'failure',
      { type: 'loaded', code: 'ERR_MESH_LOAD', bytes: new Uint8Array(), failure: 'x'.repeat(20_000), ...KEPT }
    ],
    ['value', { type: 'loaded', code: 'value', bytes: new Uint8Array(15 * 1024 ** 2 + 1), failure: '', ...KEPT }],
    [
      'keys',
      { type: 'readMany', keepsCopy: false, needsBytes: true, namespace: 'n', keys: Array(KEYS_MAX + 1).fill('sk') }
    ]
  ] as const)('refuse a message that exceeds the limit for its %s', (name, message) => {
    expect(() => readFrame(frameOf([message]))).toThrow(new RegExp(`${name} of \\d+, at most`))
  })

  it('refuse the highest incarnation, which no member could refute, and a negative or infinite weight', () => {
    const updatesOf = (over: Partial<MemberFields>): Message => ({ type: 'updates', records: [record('a', over)] })
    for (const over of [{ incarnation: 2 ** 32 - 1 }, { weight: Number.POSITIVE_INFINITY }, { weight: -1 }])
      expect(() => readFrame(frameOf([updatesOf(over)]))).toThrow(Malformed)
    expect(readFrame(frameOf([updatesOf({})])).messages).toHaveLength(1)
  })

  it('refuse too many members in a ping or in membership updates, and too many digests in a digest', {
    tags: ['long']
  }, () => {
    const records = (length: number) => Array(length).fill(record('a'))
    const digest = { type: 'digest', round: 1, same: false, certain: true } as const
    const ping = (length: number): Message => ({ type: 'ping', stateHash: 1, updates: records(length) })
    const updates = (length: number): Message => ({ type: 'updates', records: records(length) })
    const digests = (length: number): Message => ({ ...digest, digests: Array(length).fill(1) })
    const expectLimit = (max: number, messageOf: (length: number) => Message): void => {
      expect(readFrame(frameOf([messageOf(max)])).messages).toStrictEqual([{ call: 0, message: messageOf(max) }])
      expect(() => readFrame(frameOf([messageOf(max + 1)]))).toThrow(/(updates|members|digests) of \d+, at most/)
    }
    expectLimit(64, ping)
    expectLimit(4_096, updates)
    expectLimit(4_096, digests)
  })
})

it('a field of a later release is left out for older members, and has its value from before then', () => {
  const field = object({ key: text(9, 'key'), note: since(2, text(9, 'note'), 'none') })
  const sent = (version: number): unknown => {
    const to = new ByteWriter()
    to.version = version
    field.write(to, { key: 'k', note: 'new' })
    const from = new ByteReader(to.finish())
    from.version = version
    const value = field.read(from)
    from.end('a message')
    return value
  }
  expect([1, 2, 3].map(sent)).toEqual(['none', 'new', 'new'].map(note => ({ key: 'k', note })))
})
