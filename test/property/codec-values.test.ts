import { deepStrictEqual } from 'node:assert'
import * as fc from 'fast-check'
import { it } from 'vitest'
import { defaultCodec } from '../../lib/base/codec/values.ts'
import { row, value } from './arbitrary-value.ts'

const AT = { cache: 'c', key: 'sk', allowUndefined: true }

it('decodes every supported value into memory of its own', async () => {
  await fc.assert(
    fc.property(value, original => {
      const frame = defaultCodec.encode(original, AT)
      const decoded = defaultCodec.decode(frame, AT)
      frame.fill(0xff)
      deepStrictEqual(decoded, original)
    }),
    { numRuns: 400 }
  )
})

it('decodes a row alike before and after its readers are compiled, with its keys in their order', async () => {
  await fc.assert(
    fc.property(row, original => {
      const bytes = defaultCodec.encode(original, AT)
      for (let reads = 0; reads < 5; reads++) {
        const decoded = defaultCodec.decode(bytes, AT)
        deepStrictEqual(decoded, original)
        deepStrictEqual(Object.keys(decoded as object), Object.keys(original as object))
      }
    }),
    { numRuns: 200 }
  )
})
