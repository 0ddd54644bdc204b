import { expect, it } from 'vitest'
import { ringMemory, SharedRing } from '../../../lib/features/thread/shared-ring.ts'

function ends(memory: SharedArrayBuffer): { writer: SharedRing; reader: SharedRing } {
  return { writer: new SharedRing(memory), reader: new SharedRing(memory) }
}

it.each([0, 2 ** 31 - 20, -20])('passes all bytes on in order, from the position %i on', position => {
  const memory = ringMemory(16)
  new Int32Array(memory).fill(position, 0, 2)
  const { writer, reader } = ends(memory)
  for (let length = 2; length <= 16; length++) {
    const bytes = Uint8Array.from({ length }, (_, i) => length + i)
    writer.write(bytes.subarray(0, 1))
    writer.write(bytes.subarray(1))
    expect(writer.freeBytes).toBe(16 - length)
    expect([...(reader.takeAll() ?? [])]).toEqual([...bytes])
    expect(reader.takeAll()).toBeUndefined()
  }
})

it('allows one notification at a time', () => {
  const { writer, reader } = ends(ringMemory(16))
  expect(writer.claimNotification()).toBe(true)
  expect(writer.claimNotification()).toBe(false)
  reader.releaseNotification()
  expect(writer.claimNotification()).toBe(true)
})
