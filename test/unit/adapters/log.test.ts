import { expect, it, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'

it('a logger that throws fails no call, and its warning becomes one of the process', async () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockReturnValue()
  const fail = (): never => {
    throw new Error('the worker has exited')
  }
  const log = { debug: fail, info: fail, warn: fail, error: fail }
  await using mesh = await createMesh({ name: 'broken-logger', listen: false, log })
  const pages = mesh.cache('pages', { ttl: '1h', maxValueBytes: 100, load: () => 'x'.repeat(200) })
  expect(await pages.get('home')).toHaveLength(200)
  expect(emitWarning.mock.calls).toMatchObject([[expect.any(String), { code: 'CACHEMESH_VALUE_TOO_LARGE' }]])
})
