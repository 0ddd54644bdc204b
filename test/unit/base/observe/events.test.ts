import { runInNewContext } from 'node:vm'
import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../../lib/api/mesh.ts'
import { Emitter } from '../../../../lib/base/observe/events.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { cluster } from '../../../../lib/testing.ts'

function setup() {
  const errors: unknown[] = []
  const log = { warn: (o: object) => void errors.push(o) }
  return { errors, events: new Emitter<{ join: number; ready: undefined }>(log) }
}

describe('events', () => {
  it('reach every listener until it is removed, and twice if it was added twice', () => {
    const { events } = setup()
    const seen: number[] = []
    const listener = (n: number): void => void seen.push(n)
    const off = events.on('join', listener)
    events.on('join', listener)
    events.emit('join', 1)
    off()
    off()
    events.emit('join', 2)
    events.emit('ready', undefined)
    expect(seen).toEqual([1, 1, 2])
  })

  it('reach the other listeners if one throws, and the error is logged', () => {
    const { errors, events } = setup()
    const seen: number[] = []
    events.on('join', () => {
      throw new Error('mine')
    })
    events.on('join', n => seen.push(n))
    events.emit('join', 1)
    expect(seen).toEqual([1])
    expect(errors).toMatchObject([{ code: 'CACHEMESH_LISTENER', type: "the event 'join'" }])
  })

  it('reach the other listeners if the error of one cannot be read', () => {
    const mesh = cluster(1, { seed: 1, options: () => ({ log: false }) }).meshes[0] as Mesh
    const seen: string[] = []
    const { proxy, revoke } = Proxy.revocable({}, {})
    revoke()
    mesh.on('warning', () => {
      throw proxy
    })
    mesh.on('warning', ({ code }) => seen.push(code))
    mesh.warn('LATE', 'It is late.')
    expect(seen).toEqual(['CACHEMESH_LISTENER', 'LATE'])
  })

  it('do not crash the process if a listener rejects, even in another realm', async () => {
    const { errors, events } = setup()
    events.on('join', runInNewContext('async () => { throw new Error("mine") }'))
    events.emit('join', 1)
    await new Promise(resolve => setImmediate(resolve))
    expect(errors).toHaveLength(1)
  })

  it('allow a listener to remove itself while it is called', () => {
    const { events } = setup()
    const seen: string[] = []
    const off = events.on('join', () => {
      seen.push('first')
      off()
    })
    events.on('join', () => seen.push('second'))
    events.emit('join', 1)
    events.emit('join', 2)
    expect(seen).toEqual(['first', 'second', 'second'])
  })

  it('do not reach a listener that is added while they are delivered', () => {
    const { events } = setup()
    const seen: number[] = []
    events.on('join', () => events.on('join', n => seen.push(n)))
    events.emit('join', 1)
    events.emit('join', 2)
    expect(seen).toEqual([2])
  })
})

describe('stats', () => {
  it('begin at 0 for each member', () => {
    const stats = new Stats()
    expect(Object.values(stats).every(value => value === 0)).toBe(true)
    stats.loadsTotal++
    expect(new Stats().loadsTotal).toBe(0)
  })
})
