import { expect, it, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'

const throws = (): never => {
  throw new Error('the worker has exited')
}

it.each([
  ['throws', throws],
  ['rejects', async () => throws()]
])('a logger that %s fails no call, and the process gets its warnings and once its error', async (_, fail) => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockReturnValue()
  const log = { debug: fail, info: fail, warn: fail, error: fail }
  await using mesh = await createMesh({ name: 'broken-logger', listen: false, log })
  const options = { ttl: '1h', maxValueBytes: 100, load: () => 'x'.repeat(200) } as const
  expect(await mesh.cache('pages', options).get('home')).toHaveLength(200)
  expect(await mesh.cache('feeds', options).get('shop')).toHaveLength(200)
  expect(emitWarning.mock.calls).toMatchObject([
    [expect.stringContaining('the worker has exited'), { code: 'CACHEMESH_LOGGER' }],
    [expect.any(String), { code: 'CACHEMESH_VALUE_TOO_LARGE' }],
    [expect.any(String), { code: 'CACHEMESH_VALUE_TOO_LARGE' }]
  ])
})
