import { expect, it } from 'vitest'
import { NAMESPACES_MAX, Partitioner } from '../../../../lib/cluster/placement/partitioner.ts'

it('remembers a limited number of namespaces, and still places the keys of any other one', () => {
  const partitioner = new Partitioner('shop')
  const namespaceOf = (version: number): string => `["products","${version}"]`
  for (let version = 0; version <= NAMESPACES_MAX; version++) partitioner.learn(namespaceOf(version))
  expect(partitioner.versionsOf(namespaceOf(0)).length).toBe(NAMESPACES_MAX)
  expect(partitioner.partitionOf(namespaceOf(NAMESPACES_MAX), 'k')).toBe(partitioner.partitionOf(namespaceOf(0), 'k'))
})
