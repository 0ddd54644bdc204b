/** The excuses for old versions apply only to the keys, versions and values that their faults have met. */
import { expect, it } from 'vitest'
import type { StoredRecord } from '../../../lib/store/record.ts'
import type { StoredKey } from '../checkers/checker.ts'
import { Excuses } from '../excuses.ts'
import { OldVersions } from './old-versions.ts'

const EXIT_STAMP = 100
const MISSED = { isDeclared: false, isAtLonerOnly: true }

/** A value that its primary has, and its backup lacks. */
function withoutBackup(stamp: number): StoredKey {
  const record = { kind: 'value', stamp, backups: 1 } as StoredRecord
  return { cache: 'safe', key: 'k', ranking: ['primary', 'backup'], records: new Map([['primary', record]]) }
}

it('an old value is excused only in the version of the key that a change has missed', () => {
  const versions = new OldVersions(new Excuses())
  versions.changed('k', 1, MISSED)
  expect(versions.excusesOldValue('k', 1)).toBe(true)
  expect(versions.excusesOldValue('k', 2)).toBe(false)
  expect(versions.excusesOldValue('other', 1)).toBe(false)
})

it.each([{ isDeclared: true }, { isAtLonerOnly: false }])('a later change with %o ends that excuse', reach => {
  const versions = new OldVersions(new Excuses())
  versions.changed('k', 1, MISSED)
  versions.changed('k', 1, { ...MISSED, ...reach })
  expect(versions.excusesOldValue('k', 1)).toBe(false)
})

it.each(['undeclared version restored in part', 'unpersisted version restored in part'] as const)(
  '"%s" excuses a missing backup only for the values of that version from before the restart',
  excuse => {
    const excuses = new Excuses()
    const versions = new OldVersions(excuses)
    expect(() => versions.judgeReplicas(withoutBackup(EXIT_STAMP - 1), 1)).toThrow('all backups exist')
    versions.restoredInPart(1, EXIT_STAMP, excuse)
    expect(() => versions.judgeReplicas(withoutBackup(EXIT_STAMP + 1), 1)).toThrow('all backups exist')
    expect(() => versions.judgeReplicas(withoutBackup(EXIT_STAMP - 1), 2)).toThrow('all backups exist')
    versions.judgeReplicas(withoutBackup(EXIT_STAMP - 1), 1)
    expect([...excuses.used]).toEqual([excuse])
  }
)
