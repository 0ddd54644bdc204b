/** A listener gets each message in order, whatever its size, or it is told that it has missed some. */
import { describe, expect, it } from 'vitest'
import { BACKLOG_MESSAGES_MAX } from '../../../lib/features/topics/backlog.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const MB = 1024 ** 2
const LONG = { tags: ['long'] }

type Message = readonly [id: number | string, payload?: Uint8Array]

const topic = (t: Cluster, by: number, name = 'news') => mesh(t, by).topic<Message>(name)
const numbers = (count: number): number[] => times(count, i => i)
const large = (id: number | string, bytes: number): Message => [id, new Uint8Array(bytes)]

/** Returns the ids of the messages that the member gets, and 'gap' for each gap. */
function listen(t: Cluster, by: number, name?: string): (number | string)[] {
  const heard: (number | string)[] = []
  topic(t, by, name).subscribe(([id]) => heard.push(id))
  topic(t, by, name).onGap(() => heard.push('gap'))
  return heard
}

async function listening(size: number, options: Parameters<typeof formed>[1]) {
  const t = await formed(size, options)
  const heard = times(size, by => listen(t, by))
  await t.run('1s')
  return { t, heard }
}

/** Publishes the numbers from 0, one every 10 ms. */
async function publishSteadily(t: Cluster, by: number, count: number, meanwhile?: (i: number) => void): Promise<void> {
  for (const i of numbers(count)) {
    topic(t, by).publish([i])
    meanwhile?.(i)
    await t.run(10)
  }
  await t.run('1s')
}

describe('a large message', () => {
  it('arrives unchanged, and in its place among small ones', LONG, async () => {
    const { t, heard } = await listening(2, { seed: 1 })
    const payload = Buffer.alloc(15 * MB, 'a pattern of 21 bytes')
    let received: Uint8Array | undefined
    topic(t, 1).subscribe(([, bytes]) => (received ??= bytes))
    for (const message of [['before'], ['large', payload], ['after']] as const) topic(t, 0).publish(message)
    await t.until(topic(t, 0).flush())
    expect(heard).toEqual(times(2, () => ['before', 'large', 'after']))
    expect(payload.equals(received as Uint8Array)).toBe(true)
  })

  it('arrives in a burst, also over a network with losses and varying delays', LONG, async () => {
    const { t, heard } = await listening(3, { seed: 2, faults: { delayMsMin: 0.2, delayMsMax: 20, loss: 0.01 } })
    for (const i of numbers(40)) topic(t, 0).publish(large(i, i % 2 === 0 ? 900_000 : 10))
    await t.until(topic(t, 0).flush())
    expect(heard).toEqual(times(3, () => numbers(40)))
  })

  it('waits while the receiver has no memory, which dead publishers give back', LONG, async () => {
    const t = await formed(6, { seed: 3, faults: { delayMsMin: 5, delayMsMax: 5 } })
    const heard = listen(t, 0)
    await t.run('1s')
    for (const by of [1, 2, 3, 4]) topic(t, by).publish(large(by, 15 * MB))
    await t.run(30)
    for (const by of [1, 2, 3, 4]) t.pause(by)
    topic(t, 5).publish(large(5, 15 * MB))
    await t.run('1500ms')
    expect(heard).toEqual([])
    for (const by of [1, 2, 3, 4]) t.crash(by)
    await t.run('6s')
    expect(heard).toEqual([5])
  })

  it('is a gap if the receiver gave its publisher up halfway', LONG, async () => {
    const { t, heard } = await listening(3, { seed: 4, faults: { delayMsMin: 5, delayMsMax: 5 } })
    topic(t, 0).publish(large('large', 5 * MB))
    topic(t, 0).publish(['after'])
    await t.run(30)
    t.pause(0)
    await t.run('8s')
    t.resume(0)
    await t.run('5s')
    expect(heard[1]).toEqual(['gap', 'after'])
  })
})

describe('nothing is lost, and there is no gap', () => {
  it('right after a subscription was flushed', async () => {
    const t = await formed(3, { seed: 5, faults: { delayMsMin: 1, delayMsMax: 30 } })
    for (const name of times(10, i => `topic ${i}`)) {
      const heard = listen(t, 1, name)
      await t.until(topic(t, 1, name).flush())
      topic(t, 0, name).publish(['first'])
      await t.until(topic(t, 0, name).flush())
      expect(heard).toEqual(['first'])
    }
  })

  it('when a process publishes right after its start', async () => {
    const { t, heard } = await listening(3, { seed: 6, options: index => ({ weight: index }) })
    t.crash(0)
    await t.run('5s')
    t.restart(0)
    await t.until(mesh(t, 0).ready())
    topic(t, 0).publish(['first'])
    await t.run(100)
    expect(heard.slice(1)).toEqual([['first'], ['first']])
  })

  it('when links close and come back', async () => {
    const { t, heard } = await listening(3, { seed: 7, faults: { delayMsMin: 2, delayMsMax: 8 } })
    await publishSteadily(t, 0, 300, i => i % 40 === 20 && t.disconnect(0, 1))
    expect(heard).toEqual(times(3, () => numbers(300)))
  })

  it('when a listener is frozen for two seconds', async () => {
    const { t, heard } = await listening(3, { seed: 8 })
    t.pause(1)
    await publishSteadily(t, 0, 250, i => i === 200 && t.resume(1))
    expect(heard).toEqual(times(3, () => numbers(250)))
  })

  it('when other processes are killed, leave and start', LONG, async () => {
    const { t, heard } = await listening(4, { seed: 9 })
    const steps = new Map([
      [10, () => t.crash(2)],
      [300, () => t.restart(2)],
      [500, () => void mesh(t, 3).leave()]
    ])
    let newcomer: unknown[] = []
    await publishSteadily(t, 0, 800, i => {
      steps.get(i)?.()
      if (i === 300) newcomer = listen(t, 2)
    })
    expect(heard.slice(0, 2)).toEqual([numbers(800), numbers(800)])
    expect(newcomer).toEqual(numbers(800).slice(newcomer[0] as number))
    expect(newcomer.length).toBeGreaterThan(400)
  })

  it('when a publisher leaves while it publishes', async () => {
    const { t, heard } = await listening(3, { seed: 10, faults: { delayMsMin: 2, delayMsMax: 4 } })
    for (const i of numbers(5)) topic(t, 0).publish(large(i, 900_000))
    void mesh(t, 0).leave()
    for (let i = 5; mesh(t, 0).state !== 'left'; i++) {
      topic(t, 0).publish([i])
      await t.run(1)
    }
    await t.run('1s')
    expect(heard[0]?.length).toBeGreaterThan(10)
    expect(heard.slice(1)).toEqual([heard[0], heard[0]])
  })
})

describe('a gap is reported without a later message', () => {
  it('to a process that was frozen for long, and to no other', async () => {
    const { t, heard } = await listening(3, { seed: 11 })
    t.pause(1)
    await t.run('8s')
    topic(t, 0).publish(['missed'])
    await t.run(50)
    t.resume(1)
    topic(t, 1).publish(['awake'])
    await t.run('5s')
    expect(heard).toEqual([
      ['missed', 'awake'],
      ['awake', 'gap'],
      ['missed', 'awake']
    ])
  })

  it('after a split, to the side that has missed something', async () => {
    const { t, heard } = await listening(3, { seed: 12 })
    t.cut([0], [1, 2])
    topic(t, 0).publish(['missed'])
    await t.run('10s')
    t.heal()
    await t.run('20s')
    expect(heard).toEqual([['missed'], ['gap'], ['gap']])
  })

  it('for the topic whose oldest messages a full backlog has dropped', LONG, async () => {
    const { t, heard } = await listening(2, { seed: 13 })
    const other = listen(t, 1, 'other')
    const warnings = [] as string[]
    await t.run(50)
    mesh(t, 0).on('warning', ({ code }) => warnings.push(code))
    for (const i of numbers(100)) topic(t, 0).publish([i])
    for (const i of numbers(BACKLOG_MESSAGES_MAX)) topic(t, 0, 'other').publish([i])
    await t.run('1s')
    expect(heard).toEqual([['gap'], ['gap']])
    expect(other).toEqual(numbers(BACKLOG_MESSAGES_MAX))
    expect(mesh(t, 0).stats()).toMatchObject({ topicMessagesDroppedTotal: 100, topicGapsTotal: 1 })
    expect(warnings).toEqual(['CACHEMESH_TOPIC_FULL'])
  })

  it('only to the slow member for which 64 MB have waited', LONG, async () => {
    const { t, heard } = await listening(3, { seed: 14 })
    t.pause(2)
    for (const i of numbers(10)) {
      topic(t, 0).publish(large(i, 10 * MB))
      await t.run(150)
    }
    t.resume(2)
    await t.until(topic(t, 0).flush())
    expect(heard).toEqual([numbers(10), numbers(10), ['gap', 4, 5, 6, 7, 8, 9]])
  })
})
