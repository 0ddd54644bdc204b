/** Tests the benchmark itself, because a wrong figure is worse than none. */
import { connect } from 'node:net'
import { afterEach, describe, expect, it } from 'vitest'
import { EchoClient, startEcho } from './echo.ts'
import { jsonOf, tableOf } from './report.ts'
import { interleaved, median, quantile, ratioOf } from './rounds.ts'

describe('rounds', () => {
  it('run each contender once, and each round begins with another one', async () => {
    const order: string[] = []
    const results = await interleaved(['a', 'b', 'c'], 4, async name => order.push(name))
    expect(order.join('')).toBe('abcbcacababc')
    expect([...results]).toEqual(Object.entries({ a: [1, 6, 8, 10], b: [2, 4, 9, 11], c: [3, 5, 7, 12] }))
  })

  it('are summed up by their median', () => {
    expect(median([5, 1, 100])).toBe(5)
    expect(median([4, 1, 100, 2])).toBe(3)
    expect(median([])).toBeNaN()
    const hundred = Float64Array.from({ length: 100 }, (_, i) => 100 - i)
    expect(quantile(hundred, 0.99)).toBe(100)
    expect(quantile(Float64Array.of(3), 0.5)).toBe(3)
  })

  it('are compared one by one, so a round that is slow for both changes nothing', () => {
    expect(ratioOf([10, 20, 1, 30, 40], [5, 10, 0.5, 15, 20])).toBe(2)
  })
})

describe('the report', () => {
  const rows = [
    { contender: 'mesh', figures: { 'calls/s': [10, 30, 20] } },
    { contender: 'redis', figures: { 'calls/s': [1_000, 3_000, 2_000] } }
  ]

  it('shows medians and the ratio', () => {
    expect(tableOf({ title: '1 caller', compared: 'calls/s', rows })).toBe(
      [
        '1 caller',
        '          calls/s   mesh ÷ this, calls/s',
        '  mesh       20.0',
        '  redis     2,000               0.0100 ×'
      ].join('\n')
    )
  })

  it('shows the range of a figure that asks for it, unless there is only one round', () => {
    const single = { contender: 'map', figures: { 'calls/s': [500] } }
    const table = tableOf({ title: '', compared: 'calls/s', ranged: ['calls/s'], rows: [...rows, single] })
    expect(table.match(/\S+ \(.*\)/g)).toEqual(['20.0 (10.0–30.0)', '2,000 (1,000–3,000)'])
  })

  it('has every round in its JSON', () => {
    const cases = [{ title: '1 caller', compared: 'calls/s', rows }]
    const report = JSON.parse(jsonOf([{ section: 'get', about: 'a get', cases, notes: [] }], { rounds: 3 }))
    expect(report.rounds).toBe(3)
    const [, redis] = report.sections[0].cases[0].rows
    const figures = { medians: { 'calls/s': 2_000 }, rounds: { 'calls/s': [1_000, 3_000, 2_000] } }
    expect(redis).toEqual({ contender: 'redis', ratio: 0.01, ...figures })
  })
})

describe('the TCP echo', () => {
  const closing: (() => void)[] = []
  afterEach(() => {
    for (const close of closing.splice(0)) close()
  })

  it('answers each call with the value, even if many are made at once', async () => {
    const { port, server } = await startEcho(1_024)
    closing.push(() => server.close())
    const client = await EchoClient.open(port)
    closing.push(() => client.close())
    const values = await Promise.all(Array.from({ length: 300 }, (_, i) => client.get(`product:${i}`)))
    expect(values).toHaveLength(300)
    expect(values.every(value => value.equals(Buffer.alloc(1_024, 7)))).toBe(true)
  })

  it('answers a request that arrives byte by byte', async () => {
    const { port, server } = await startEcho(3)
    closing.push(() => server.close())
    const socket = connect(port, '127.0.0.1')
    closing.push(() => socket.destroy())
    const answer = new Promise<Buffer>(resolve => socket.once('data', resolve))
    for (const byte of [0, 0, 0, 9, 0, 0, 0, 1, 65]) {
      socket.write(Buffer.of(byte))
      await new Promise(resolve => setImmediate(resolve))
    }
    expect(await answer).toEqual(Buffer.from([0, 0, 0, 9, 0, 0, 0, 3, 7, 7, 7]))
  })
})
