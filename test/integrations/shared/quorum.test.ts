import { expect, it } from 'vitest'
import { quorumNotices, quorumOf } from '../../../lib/integrations/shared/quorum.ts'
import { times } from '../../support/scenario.ts'

const well = (name: string) => ({ name, ...quorumOf(undefined) })
const cutOff = (name: string, missingMembers: string[]) => ({ ...well(name), hasQuorum: false, missingMembers })

it('has no notice while all is well', () => {
  expect(quorumNotices([well('a'), well('b')])).toEqual([])
})

it('has one notice for the members that miss the same others', () => {
  expect(quorumNotices([cutOff('a', ['x', 'y']), well('b'), cutOff('c', ['y', 'x']), cutOff('d', [])])).toEqual([
    ['a and c have no quorum.', 'They cannot reach x and y.', 'Their reads bypass the cache, and their writes fail.'],
    ['d has no quorum.', 'Its reads bypass the cache, and its writes fail.']
  ])
})

it('shortens the list of names in a large mesh', () => {
  const members = times(100, i => ({ ...well(`web-${i}`), isWitnessUnreachable: true }))
  expect(quorumNotices(members)).toEqual([
    ['web-0, web-1, web-2 and 97 others cannot reach the witness.', expect.any(String)]
  ])
})
