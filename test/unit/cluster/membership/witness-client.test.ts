import { expect, it, vi } from 'vitest'
import { drained } from '../../../../lib/adapters/node-runtime.ts'
import { noLog } from '../../../../lib/base/ports/runtime.ts'
import type { WitnessConnection } from '../../../../lib/base/ports/witness.ts'
import { WitnessClient } from '../../../../lib/cluster/membership/witness-client.ts'
import { fake } from '../../../support/fake-context.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

const READ = { writes: [], removals: [] }

function connectionWith(read: () => Promise<unknown> = async () => []) {
  return { write: async () => {}, remove: async () => {}, read: read as WitnessConnection['read'], close: vi.fn() }
}

function clientOf(...connections: Promise<WitnessConnection>[]) {
  const clock = new ManualClock()
  const witness = { connect: () => connections.shift() ?? Promise.reject(new Error('no further connection')) }
  const deps = { mesh: 'm', region: '', clock, log: noLog }
  return { clock, client: new WitnessClient(witness, { ...deps, throttledLog: fake({ warn: () => {} }) }) }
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
  expect(await Promise.all([client.exchange(READ), client.exchange(READ)])).toEqual([[], []])
  expect([hanging.close.mock.calls.length, working.close.mock.calls.length]).toEqual([1, 0])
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
