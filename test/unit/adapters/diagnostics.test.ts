import { AsyncLocalStorage } from 'node:async_hooks'
import { tracingChannel } from 'node:diagnostics_channel'
import { afterEach, describe, expect, it, onTestFinished } from 'vitest'
import { nodeTracing } from '../../../lib/adapters/diagnostics.ts'
import type { TraceContext, Within } from '../../../lib/base/ports/tracing.ts'
import { keyOf, products, withProducts } from '../../support/scenario.ts'

const EVENTS = ['start', 'end', 'asyncStart', 'asyncEnd', 'error'] as const
const channel = tracingChannel('cachemesh.get')
let stopListening = (): void => {}

function listen(onStart: (context: TraceContext) => void = () => {}): string[] {
  const heard: string[] = []
  const subscribers = Object.fromEntries(
    EVENTS.map(event => [
      event,
      (context: object) => {
        heard.push(event)
        if (event === 'start') onStart(context as TraceContext)
      }
    ])
  ) as never
  channel.subscribe(subscribers)
  stopListening = () => channel.unsubscribe(subscribers)
  return heard
}

afterEach(() => stopListening())

describe('a tracing channel', () => {
  it('is heard only while somebody listens', () => {
    expect(nodeTracing.get.hasSubscribers).toBe(false)
    listen()
    expect([nodeTracing.get.hasSubscribers, nodeTracing.set.hasSubscribers]).toEqual([true, false])
    stopListening()
    expect(nodeTracing.get.hasSubscribers).toBe(false)
  })

  it('tells the begin and the end, and never the value', async () => {
    const heard = listen()
    const context: TraceContext = { cache: 'products', key: '1' }
    expect(await nodeTracing.get.trace(context, async () => 'secret')).toBe('secret')
    expect(heard).toEqual(['start', 'end', 'asyncStart', 'asyncEnd'])
    expect(JSON.stringify(context)).not.toContain('secret')
  })

  it('tells an error, and passes it on', async () => {
    const heard = listen()
    const context: TraceContext = {}
    const failing = nodeTracing.get.trace(context, async () => Promise.reject(new Error('down')))
    await expect(failing).rejects.toThrow('down')
    expect(heard).toEqual(['start', 'end', 'error', 'asyncStart', 'asyncEnd'])
    expect(context.error).toMatchObject({ message: 'down' })
  })

  it('runs the work in the context that a listener has chosen', async () => {
    const spans = new AsyncLocalStorage<string>()
    const within: Within = work => spans.run('span', work)
    listen(context => {
      context.within = within
    })
    expect(await nodeTracing.get.trace({}, async () => spans.getStore())).toBe('span')
  })
})

it('tells the end of each call, also of a write and of a read that is given up', async () => {
  const t = await withProducts(2, 4)
  const open = new Set<TraceContext>()
  const calls = tracingChannel('cachemesh.call')
  const listeners = { start: (call: object) => open.add(call), asyncEnd: (call: object) => open.delete(call) } as never
  calls.subscribe(listeners)
  onTestFinished(() => void calls.unsubscribe(listeners))
  await t.until(products(t, 0).set(keyOf(t, 1), 'v'))
  const aborter = new AbortController()
  const read = products(t, 0).get(keyOf(t, 1), { signal: aborter.signal })
  aborter.abort()
  await expect(t.until(read)).rejects.toThrow()
  await t.run('1s')
  expect([...open].map(({ request }) => request)).toEqual([])
})

it('tells of a get whose signal was aborted before it began', async () => {
  const t = await withProducts(1, 4)
  const heard = listen()
  await expect(products(t, 0).get('k', { signal: AbortSignal.abort() })).rejects.toThrow('aborted')
  expect(heard).toEqual(['start', 'end', 'error', 'asyncStart', 'asyncEnd'])
})
