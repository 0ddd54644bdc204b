import { expect, it, vi } from 'vitest'
import { drained } from '../../../../lib/adapters/node-runtime.ts'
import { noLog } from '../../../../lib/base/ports/runtime.ts'
import type { WitnessConnection } from '../../../../lib/base/ports/witness.ts'
import { WitnessClient } from '../../../../lib/cluster/witness/witness-client.ts'
import { NO_VOTERS } from '../../../../lib/cluster/witness/witness-rows.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

const READ = { removals: [] }
const EMPTY = { voters: NO_VOTERS, rows: [] }

function connectionWith(read: () => Promise<unknown> = async () => []) {
  return { write: async () => {}, remove: async () => {}, read: read as WitnessConnection['read'], close: vi.fn() }
}

function clientOf(...connections: Promise<WitnessConnection>[]) {
  const clock = new ManualClock()
  const witness = { connect: () => connections.shift() ?? Promise.reject(new Error('no further connection')) }
  const warnings: unknown[] = []
  const log = { ...noLog, warn: ({ code }: { code?: string }) => void warnings.push(code) }
  const deps = { mesh: 'm', region: '', clock, log, deriveSecrets: async () => [] }
  return { clock, warnings, client: new WitnessClient(witness, deps) }
}

async function timeOut(clock: ManualClock, exchange: Promise<unknown>): Promise<void> {
  await drained()
  clock.pass(5_000)
  await expect(exchange).rejects.toThrow('no answer within 5 s')
}

it('replaces a connection that hangs, and keeps one that works', async () => {
  const [hanging, working] = [connectionWith(() => new Promise(() => {})), connectionWith()]
  const { clock, client } = clientOf(Promise.resolve(hanging), Promise.resolve(working))
  await timeOut(clock, client.exchange(READ))
  expect(await Promise.all([client.exchange(READ), client.exchange(READ)])).toEqual([EMPTY, EMPTY])
  expect([hanging.close.mock.calls.length, working.close.mock.calls.length]).toEqual([1, 0])
})

it('logs the end of each outage that it has warned of, and at most one outage a minute', async () => {
  let isDown = false
  const connection = connectionWith(async () => (isDown ? Promise.reject(new Error('down')) : []))
  const { clock, warnings, client } = clientOf(...Array.from({ length: 9 }, async () => connection))
  const exchangeWhile = async (state: 'down' | 'up'): Promise<void> => {
    isDown = state === 'down'
    await Promise.allSettled([client.exchange(READ)])
  }
  for (const state of ['down', 'down', 'up', 'down', 'up', 'down'] as const) await exchangeWhile(state)
  expect(warnings).toEqual(['CACHEMESH_WITNESS', 'CACHEMESH_WITNESS_BACK'])
  clock.pass(60_000)
  await exchangeWhile('down')
  expect(warnings.slice(2)).toEqual(['CACHEMESH_WITNESS'])
})

it('closes a connection that opens after its deadline', async () => {
  const { promise, resolve } = Promise.withResolvers<WitnessConnection>()
  const { clock, client } = clientOf(promise)
  await timeOut(clock, client.exchange(READ))
  const late = connectionWith()
  resolve(late)
  await drained()
  expect(late.close).toHaveBeenCalledOnce()
})

it('leaves no connection open after an exchange that follows its close', async () => {
  const connection = connectionWith()
  const { client } = clientOf(Promise.resolve(connection))
  client.close()
  await client.exchange(READ)
  expect(connection.close).toHaveBeenCalledOnce()
})

it.each([[undefined], [[null]], [[{ id: 'a', version: '1', data: '' }]]])('refuses the rows %j', async rows => {
  const { client } = clientOf(Promise.resolve(connectionWith(async () => rows)))
  await expect(client.exchange(READ)).rejects.toThrow('Expected read of the witness to return rows')
})
