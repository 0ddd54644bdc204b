import { AsyncResource, createHook } from 'node:async_hooks'
import { expect, it, onTestFinished, vi } from 'vitest'

it('leaves no async resource open at import, which Jest would report as an open handle', async () => {
  const created: number[] = []
  const destroyed: number[] = []
  const hook = createHook({
    init(id, _type, _trigger, resource) {
      if (resource instanceof AsyncResource) created.push(id)
    },
    destroy: id => void destroyed.push(id)
  }).enable()
  onTestFinished(() => void hook.disable())
  vi.resetModules()
  await import('../../../lib/adapters/node-runtime.ts')
  expect(created).not.toEqual([])
  await vi.waitFor(() => expect(created.filter(id => !destroyed.includes(id))).toEqual([]))
})
