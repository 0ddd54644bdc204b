import { deepStrictEqual } from 'node:assert'
import fc from 'fast-check'
import { it } from 'vitest'
import { defaultCodec } from '../../lib/base/codec/values.ts'
import { value } from './arbitrary-value.ts'

const AT = { cache: 'c', key: 'sk', allowUndefined: true }

it('decodes every supported value into memory of its own', () => {
  fc.assert(
    fc.property(value, original => {
      const frame = defaultCodec.encode(original, AT)
      const decoded = defaultCodec.decode(frame, AT)
      frame.fill(0xff)
      deepStrictEqual(decoded, original)
    }),
    { numRuns: 400 }
  )
})
