/** Sets up the project `core`: every member is built without any feature. */
import { beforeAll, expect, vi } from 'vitest'
import { cluster } from '../../lib/testing.ts'

vi.mock('../../lib/features/features.ts', () => ({ FEATURES: [] }))

beforeAll(() => {
  const [member] = cluster(1, { seed: 1 }).meshes
  expect(() => member?.topic('news')).toThrow('without the feature for topic')
})
