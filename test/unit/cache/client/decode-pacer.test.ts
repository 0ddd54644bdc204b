import { getEventListeners } from 'node:events'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { expect, it } from 'vitest'
import type { Clock } from '../../../../lib/base/ports/runtime.ts'
import { DecodePacer } from '../../../../lib/cache/client/decode-pacer.ts'
import type { Answer } from '../../../../lib/cache/client/read-request.ts'
import type { GetOptions, Mesh } from '../../../../lib/index.ts'
import { type Process, World } from '../../../../lib/sim/world.ts'
import { cluster } from '../../../../lib/testing.ts'
import { plant } from '../../../support/plant.ts'

const CALLERS = 40
const PAGE = Buffer.alloc(100_000, 'page')

it.each([
  [0, false],
  [1, false],
  [0, true]
])(
  'gives a large value to the many callers of member %i over several turns (compress: %s)',
  { tags: ['long'] },
  async (index, compress) => {
    let workedMs = 0
    let inTurn = 0
    let mostInTurn = 0
    // Work takes no time in the simulator. Here each copy takes 100 ms.
    const { clockOf } = World.prototype
    plant(World.prototype, 'clockOf', function (this: World, process: Process) {
      const clock = clockOf.call(this, process)
      const defer = (fn: () => void) =>
        clock.defer(() => {
          inTurn = 0
          fn()
        })
      return { ...clock, defer, monotonic: () => clock.monotonic() + workedMs }
    })
    const decode = (bytes: Uint8Array) => {
      workedMs += 100
      mostInTurn = Math.max(mostInTurn, ++inTurn)
      return Buffer.from(bytes)
    }
    const options = {
      ttl: '1h',
      compress,
      codec: { encode: (page: Buffer) => page, decode },
      load: async () => PAGE
    } as const
    const t = cluster(2, { seed: 1, start: mesh => mesh.cache('pages', options) })
    await t.run('5s')
    const cache = t.meshes[index]?.cache<Buffer>('pages')
    const expectPieces = async () => {
      const pages = await t.until(Promise.all(Array.from({ length: CALLERS }, () => cache?.get('home'))))
      expect(pages.every(page => page?.equals(PAGE))).toBe(true)
      expect(mostInTurn).toBeLessThan(CALLERS / 4)
    }
    await expectPieces()
    // The value is stored now. Its primary decodes within the call.
    if (cache?.peek('home') === undefined) await expectPieces()
  }
)

it('keeps up with callers that need 100 ms in each turn', async () => {
  let workedMs = 0
  const decodePacer = new DecodePacer({ monotonic: () => workedMs, defer: fn => void setImmediate(fn) } as Clock)
  for (let turn = 0; turn < 100; turn++) {
    const answer = { bytes: new Uint8Array(20_000) } as Answer
    for (let caller = 0; caller < 100; caller++) decodePacer.give(answer, { resolve: () => workedMs++ })
    await nextTurn()
  }
  expect(decodePacer.waitingCallers).toBe(0)
})

/** Each caller needs 100 ms for its copy. Returns when the first one has it. */
async function callersInLine(options?: GetOptions) {
  let workedMs = 0
  let served = 0
  const { clockOf } = World.prototype
  plant(World.prototype, 'clockOf', function (this: World, process: Process) {
    const clock = clockOf.call(this, process)
    return { ...clock, defer: (fn: () => void) => clock.after(20, fn), monotonic: () => clock.monotonic() + workedMs }
  })
  const t = cluster(1, { seed: 1, start: mesh => mesh.cache('pages', { ttl: '1h', load: async () => PAGE }) })
  await t.run('5s')
  const mesh = t.meshes[0] as Mesh
  const calls = Array.from({ length: CALLERS }, async () => {
    await mesh.cache('pages').get('home', options)
    workedMs += 100
    served++
  })
  await t.until(Promise.race(calls))
  return { t, mesh, last: calls.at(-1) as Promise<void>, served: () => served }
}

it('a member leaves after the last caller has its value', async () => {
  const { t, mesh, served } = await callersInLine()
  expect(await t.until(mesh.leave().then(served))).toBe(CALLERS)
})

it('a caller in the line keeps its timeout, and counts as one read', async () => {
  const { t, mesh, last } = await callersInLine({ timeout: 50 })
  await expect(t.until(last)).rejects.toMatchObject({ code: 'ERR_MESH_TIMEOUT' })
  expect(mesh.cache('pages').stats().reads).toMatchObject({ load: CALLERS, failed: 0 })
})

it.each([true, false])('a caller keeps its signal until it leaves the line (aborted: %s)', async isAborted => {
  const stop = new AbortController()
  const { t, last } = await callersInLine({ signal: stop.signal })
  if (isAborted) stop.abort()
  expect(await t.until(last.catch(error => error))).toBe(stop.signal.reason)
  expect(getEventListeners(stop.signal, 'abort')).toEqual([])
})
