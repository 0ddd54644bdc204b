import { describe, expect, it } from 'vitest'
import type { Explanation } from '../../../lib/index.ts'
import { keyOf, keyReportOf } from '../../../lib/integrations/shared/key-report.ts'

const NOW = 1_000_000
const NAMES = new Map(Object.entries({ id1: 'web[1]', id2: 'web[2]' }))
const NOTHING: Explanation = {
  partition: 0,
  primary: 'id1',
  replicas: ['id1', 'id2'],
  entry: undefined,
  deletedAt: undefined,
  load: undefined,
  relay: undefined,
  backOff: undefined,
  mayExist: true,
  originWritePending: false,
  lastEvents: [],
  origin: { running: 0, queued: 0, retryAfterMs: 0 }
}
const ENTRY = {
  version: 'v' as never,
  writtenAt: NOW - 60_000,
  expiresAt: NOW + 120_000,
  overAt: NOW + 180_000,
  stale: false,
  tags: [],
  bytes: 2_048,
  negative: false,
  withoutBackup: false
}

function report(facts: Partial<Explanation>): string[] {
  const { answer, details } = keyReportOf({ ...NOTHING, ...facts }, NAMES, NOW)
  return [answer, ...details]
}

describe('the key report', () => {
  it('says who has a value, and how long it is fresh', () => {
    expect(report({ entry: ENTRY })).toEqual([
      'There is a value. It is fresh for another 2 min.',
      'web[1] is the primary of this key. web[2] has a backup.',
      'It takes 2 KB, and is 1 min old.'
    ])
  })

  it('names the member that relays', () => {
    expect(report({ relay: 'id2' })).toContain(
      'This process reaches it through web[2], because the path between is broken.'
    )
  })

  it('says that a value is old, or stays for ever', () => {
    expect(report({ entry: { ...ENTRY, stale: true, expiresAt: NOW - 5_000 } })[0]).toBe(
      'There is an old value. It expired 5 s ago. It may still be used for another 3 min.'
    )
    expect(report({ entry: { ...ENTRY, expiresAt: Number.POSITIVE_INFINITY } })[0]).toContain('fresh for ever')
  })

  it.each([
    ['was deleted 3 s ago, or written then', { deletedAt: NOW - 3_000 }],
    [
      'web[2] has been loading it for 40 ms, and 9 callers wait',
      { load: { member: 'id2', waiters: 9, ms: 40, reason: 'miss' } }
    ],
    [
      'The last 2 loads have failed. The next one may begin in 800 ms',
      { backOff: { failures: 2, leftMs: 800, why: '' } }
    ],
    ['The key filter denies the key', { mayExist: false }],
    ['left alone for 2 s', { origin: { ...NOTHING.origin, retryAfterMs: 2_000 } }],
    ['Nobody has written or loaded it', {}]
  ] as const)('says why a value is missing: %s', (reason, facts) => {
    expect(report(facts).join(' ')).toContain(reason)
  })

  it('tells the events with names and times for people', () => {
    const lastEvents = [{ at: 5, what: 'loaded by id2, kept for 3599123 ms' }]
    const [event] = keyReportOf({ ...NOTHING, lastEvents }, NAMES, NOW).events
    expect(event).toEqual({ at: 5, text: 'loaded by web[2], kept for 59 min' })
  })
})

it('a list of parts is typed as JSON, and anything else is a string', () => {
  expect(['lamp', '["acme",42]', '[draft', '42'].map(keyOf)).toEqual(['lamp', ['acme', 42], '[draft', '42'])
})
