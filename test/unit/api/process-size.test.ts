import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { MeshOptions } from '../../../lib/api/mesh-options.ts'
import { processBytes } from '../../../lib/api/process-size.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { createMesh } from '../../../lib/create.ts'

const MB = 1024 ** 2

describe('the size of a process', () => {
  const settings = { memoryBytes: 600 * MB, thread: false }

  it('is that of the example in the sizing guide', () => {
    expect(processBytes(settings) / MB).toBe(1_200)
  })

  it('has a second heap with `thread`', () => {
    expect(processBytes({ ...settings, thread: true }) / MB).toBe(1_400)
  })
})

describe('a member in a container of 512 MB', () => {
  async function warningsAtStart(options: Partial<MeshOptions>): Promise<unknown[][]> {
    const limit = vi.spyOn(process, 'constrainedMemory').mockReturnValue(512 * MB)
    onTestFinished(() => limit.mockRestore())
    const warn = vi.fn()
    const mesh = await createMesh({ name: 'process-size', listen: false, log: { ...noLog, warn }, ...options })
    await mesh.leave()
    return warn.mock.calls
  }

  it('fits with the default options', async () => {
    expect(await warningsAtStart({})).toEqual([])
  })

  it('warns at its start if it may outgrow the container, although `memory` alone would fit', async () => {
    expect(await warningsAtStart({ memory: '300mb' })).toEqual([
      [{ code: 'CACHEMESH_MEMORY_LIMIT' }, expect.stringMatching(/may grow to 750 MB .* has only 512 MB/)]
    ])
  })
})
