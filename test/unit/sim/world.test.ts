import { describe, expect, it } from 'vitest'
import { turn } from '../../../lib/adapters/node-runtime.ts'
import { Process, World } from '../../../lib/sim/world.ts'

describe('the simulated world', () => {
  it('holds the events of a paused process, and a held timer can still be cancelled after it resumes', async () => {
    const world = new World(turn)
    const process = new Process('one', 0)
    const clock = world.clockOf(process)
    const happened: string[] = []
    const cancel = clock.after(10, () => happened.push('cancelled timer'))
    clock.after(5, () => cancel())
    clock.after(7, () => happened.push('other timer'))
    process.paused = true
    await world.run(50)
    expect(happened).toEqual([])
    world.resume(process)
    await world.run(1)
    expect(happened).toEqual(['other timer'])
  })

  it('runs a timer that is 50 ms late after the frames that have arrived meanwhile, unless one cancels it', async () => {
    const world = new World(turn)
    const process = new Process('p', 0)
    const clock = world.clockOf(process)
    const happened: string[] = []
    clock.after(10, () => happened.push('late timer'))
    const cancel = clock.after(20, () => happened.push('timeout'))
    clock.after(60, () => happened.push('timer'))
    const deliver = (): void => {
      happened.push('frame')
      cancel()
    }
    world.after(70, process, () => clock.defer(deliver))
    world.pause(process)
    await world.run(100)
    world.resume(process)
    await world.run(1)
    expect(happened).toEqual(['timer', 'frame', 'late timer'])
  })

  it('lets the clocks and timers of a paused machine go on where they stopped, but not its network', async () => {
    const world = new World(turn)
    const process = new Process('one', 0)
    const clock = world.clockOf(process)
    const happened: string[] = []
    const wallMs = clock.wall()
    const monotonicMs = clock.monotonic()
    const note = (what: string) => () => void happened.push(`${what} at ${clock.monotonic() - monotonicMs}`)
    clock.after(30, note('timer'))
    clock.after(200, note('late timer'))
    world.after(50, process, note('message'))
    await world.run(10)
    world.pause(process, true)
    await world.run(60)
    clock.after(70, note('timer of the pause'))
    await world.run(40)
    world.resume(process)
    await world.run(190)
    expect(happened).toEqual(['message at 10', 'timer at 30', 'timer of the pause at 80', 'late timer at 200'])
    expect([clock.wall() - wallMs, clock.monotonic() - monotonicMs]).toEqual([200, 200])
  })

  it('delivers events to a slow process at its next turn, timers first unless they are late', async () => {
    const world = new World(turn)
    const process = new Process('one', 0)
    world.slow(process, 100)
    const happened: string[] = []
    const note = (what: string) => () => void happened.push(`${what} at ${world.nowMs - beganMs}`)
    const beganMs = world.nowMs
    const clock = world.clockOf(process)
    world.after(20, process, note('message'))
    clock.after(60, note('timer'))
    world.after(70, process, () => clock.defer(note('deferred')))
    clock.after(110, note('next timer'))
    await world.run(500)
    expect(happened).toEqual(['timer at 100', 'message at 100', 'deferred at 100', 'next timer at 200'])
  })

  it('keeps the order of messages when a slow process becomes fast', async () => {
    const world = new World(turn)
    const process = new Process('one', 0)
    world.slow(process, 100)
    const happened: string[] = []
    world.after(10, process, () => happened.push('first'))
    await world.run(20)
    world.slow(process, 0)
    world.after(10, process, () => happened.push('second'))
    await world.run(20)
    expect(happened).toEqual(['first', 'second'])
  })

  it('loses the events of a dead process', async () => {
    const world = new World(turn)
    const process = new Process('one', 0)
    let ran = false
    world.clockOf(process).after(5, () => {
      ran = true
    })
    process.alive = false
    await world.run(10)
    expect(ran).toBe(false)
  })

  it('fails if a promise does not settle in time', async () => {
    const world = new World(turn)
    await expect(world.until(new Promise(() => {}), 100)).rejects.toThrow('within 100 ms of virtual time')
  })

  it('runs events of the same time in the order in which they were added', async () => {
    const world = new World(turn)
    const order: number[] = []
    for (let i = 0; i < 50; i++) world.after(i % 2 === 0 ? 3 : 1, undefined, () => order.push(i))
    await world.run(5)
    const odd = order.slice(0, 25)
    const even = order.slice(25)
    expect(odd).toEqual([...odd].sort((a, b) => a - b))
    expect(even).toEqual([...even].sort((a, b) => a - b))
    expect(odd.every(i => i % 2 === 1)).toBe(true)
  })
})
