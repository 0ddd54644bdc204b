/** The excuse for a change that times out covers its known limitation, and nothing else. */
import { expect, it } from 'vitest'
import { MeshError } from '../../../lib/base/errors.ts'
import { Excuses } from '../excuses.ts'
import { isOverdueChangeExcused } from './overdue-changes.ts'

const OVERDUE = { kind: 'write', beganMs: 0, error: new MeshError('ERR_MESH_PARTIAL', 'Not confirmed.') } as const
const DURING_MOVE = { endedMs: 5_000, longestTurnMs: 900, haveKeysMoved: true, blockedMs: 0 }

it.each([
  ['long turns and a move', {}],
  ['long turns and a block', { haveKeysMoved: false, blockedMs: 300 }]
])('excuses a change that times out beside %s', (_, circumstances) => {
  const excuses = new Excuses()
  expect(isOverdueChangeExcused(OVERDUE, { ...DURING_MOVE, ...circumstances }, excuses)).toBe(true)
  expect([...excuses.used]).toEqual(['overloaded during a move or a block'])
})

it.each([
  ['a timeout beside long turns alone', {}, { haveKeysMoved: false }],
  ['a timeout beside short turns, a move and a block', {}, { longestTurnMs: 200, blockedMs: 300 }],
  ['a failure before the deadline', {}, { endedMs: 2_000 }],
  ['another error', { error: new MeshError('ERR_MESH_OVERLOADED', 'Too many calls.') }, {}],
  ['a read', { kind: 'read' }, {}]
] as const)('does not excuse %s', (_, call, circumstances) => {
  expect(isOverdueChangeExcused({ ...OVERDUE, ...call }, { ...DURING_MOVE, ...circumstances }, new Excuses())).toBe(
    false
  )
})
