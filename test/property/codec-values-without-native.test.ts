import { deepStrictEqual } from 'node:assert'
import fc from 'fast-check'
import { expect, it, vi } from 'vitest'
import { value } from './arbitrary-value.ts'

// Without its native part, msgpackr decodes with other code, which drops a leading byte order mark, for example. One
// mesh may have members with the native part and members without it.
vi.hoisted(() => {
  process.env.MSGPACKR_NATIVE_ACCELERATION_DISABLED = 'true'
})

it('decodes every supported value without the native part of msgpackr', async () => {
  const { defaultCodec } = await import('../../lib/base/codec/values.ts')
  expect((await import('msgpackr')).isNativeAccelerationEnabled).toBe(false)
  const at = { cache: 'c', key: 'sk', allowUndefined: true }
  fc.assert(
    fc.property(value, original => deepStrictEqual(defaultCodec.decode(defaultCodec.encode(original, at)), original)),
    { numRuns: 400, examples: [[`\ufeff${'x'.repeat(100)}`], [{ [`\ufeff${'x'.repeat(100)}`]: 1 }]] }
  )
})
