import { describe, expect, it } from 'vitest'
import { DiskFollower } from '../../lib/features/persist/disk-follower.ts'
import { plant } from '../plant.ts'
import { runRestarts } from './restarts.ts'

/** Tells of the first history that breaks the promise. Undefined if there is none. */
async function failureOf(from: number, count: number): Promise<string | undefined> {
  for (let seed = from; seed < from + count; seed++) {
    const { violation } = await runRestarts(seed)
    if (violation !== undefined) return `seed ${seed}: ${violation.message}`
  }
  return undefined
}

describe('a mesh whose processes end and come back', () => {
  it('has everything that was on the disks, and nothing that is older', async () => {
    expect(await failureOf(1, 2)).toBeUndefined()
  })

  it('does so in many more histories', { tags: ['long'] }, async () => {
    expect(await failureOf(101, 15)).toBeUndefined()
  })
})

it('random restarts find tombstones that are not written', { tags: ['long'] }, async () => {
  const { changes } = DiskFollower.prototype
  plant(DiskFollower.prototype, 'changes', function (this: DiskFollower) {
    const all = changes.call(this)
    const parts = all?.parts.map(part => ({
      ...part,
      entries: part.entries.filter(({ record }) => record.kind === 'value')
    }))
    return all && { ...all, parts: parts ?? [] }
  })
  expect(await failureOf(1, 20)).toMatch(/members read/)
})
