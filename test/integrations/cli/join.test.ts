import { afterEach, expect, it, vi } from 'vitest'
import type { Call } from '../../../lib/integrations/cli/call.ts'
import { interruption } from '../../../lib/integrations/cli/interrupt.ts'
import { join, regionsIn } from '../../../lib/integrations/cli/join.ts'

const leave = vi.hoisted(() => vi.fn(async (_?: object) => ({ records: 7, remaining: { records: 0 } })))
const joinMesh = vi.hoisted(() => vi.fn(async (..._: object[]) => ({ members: [], leave })))
vi.mock('../../../lib/integrations/cli/connect.ts', () => ({ joinMesh }))

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const
const listenersBefore = new Set(SIGNALS.flatMap(signal => process.listeners(signal)))
const added = (signal: NodeJS.Signals) =>
  (process.rawListeners(signal) as NodeJS.SignalsListener[]).filter(each => !listenersBefore.has(each))
/** The listeners of the test runner must not get the signal. */
function send(signal: NodeJS.Signals): void {
  for (const listener of added(signal)) listener(signal)
}

afterEach(() => {
  vi.useRealTimers()
  for (const signal of SIGNALS) for (const listener of added(signal)) process.off(signal, listener)
})

it.each(['SIGINT', 'SIGTERM'] as const)(
  'a %s that npx repeats does not terminate the process, and a later one does',
  signal => {
    vi.useFakeTimers()
    const interrupted = interruption()
    send(signal)
    // Node terminates a process at a signal without a listener.
    expect([interrupted.aborted, added(signal).length]).toEqual([true, 1])
    vi.runAllTimers()
    expect(added(signal)).toEqual([])
  }
)

it('join has minutes to hand its values over, because it may hold the whole cache', async () => {
  const joined = join({ options: {}, env: {}, show: () => {} } as unknown as Call)
  send('SIGINT')
  await joined
  expect(leave.mock.calls).toEqual([[{ timeout: '5m' }]])
})

it('join tells others the addresses of --announce', async () => {
  const joined = join({ options: { announce: '10.0.0.5,10.0.1.5:7700' }, env: {}, show: () => {} } as unknown as Call)
  send('SIGINT')
  await joined
  expect(joinMesh.mock.lastCall?.[1]).toMatchObject({ announce: ['10.0.0.5', '10.0.1.5:7700'] })
})

it('join finds each address of other regions', async () => {
  const regions = regionsIn('us=10.1.0.5:7700, us=10.1.0.6:7700,ap=10.2.0.5:7700', '--regions')
  const signal = new AbortController().signal
  const found = Object.entries(regions).map(async ([region, sources]) => {
    const addresses = await Promise.all(
      sources.map(source => (typeof source === 'function' ? source() : source.find({ signal })))
    )
    return [region, addresses.flat()]
  })
  expect(await Promise.all(found)).toEqual([
    ['us', ['10.1.0.5:7700', '10.1.0.6:7700']],
    ['ap', ['10.2.0.5:7700']]
  ])
})

it('join takes a region that has the name of a property of all objects', () => {
  expect(Object.keys(regionsIn('constructor=10.1.0.5:7700', '--regions'))).toEqual(['constructor'])
})

it.each(['10.1.0.5:7700', 'us=', ''])('join refuses the regions "%s"', text => {
  expect(() => regionsIn(text, '--regions')).toThrow('like us=10.1.0.5:7700')
})
