/**
 * Plants bugs in the loads, and the checkers in `checkers/loads.ts` must find them. The seeds in `sim.test.ts` are
 * judged by the same checkers.
 */
import { describe, it } from 'vitest'
import { ReadCoalescer } from '../../../lib/cache/client/read-coalescer.ts'
import { LoadBackoffs } from '../../../lib/cache/loading/backoff.ts'
import { LoadCoordinator } from '../../../lib/cache/loading/load-coordinator.ts'
import { Primary } from '../../../lib/cache/primary/primary.ts'
import { RpcClient } from '../../../lib/cluster/rpc/client.ts'
import type { Reply } from '../../../lib/cluster/rpc/messages.ts'
import { plant } from '../../support/plant.ts'
import { expectFound } from '../planted.ts'

/** The origin is so slow that callers give up while it works. */
const IMPATIENT_CALLERS = { aborts: true, slowOrigin: true, deletes: true, clears: true }
const FAILING_ORIGIN = { failingOrigin: true, downOrigin: true, deletes: true, clears: true }

describe('the checkers find', { tags: ['long'] }, () => {
  it('a primary that is not told when a caller gives up', async () => {
    plant(RpcClient.prototype, 'cancel', () => {})
    await expectFound(/^aborted when the last has gone/, IMPATIENT_CALLERS)
  })

  it('a primary that aborts a load for all callers when one gives up', async () => {
    const { read } = Primary.prototype
    const waiting = new Map<string, Set<() => void>>()
    plant(Primary.prototype, 'read', function (this: Primary, peer, request, respond) {
      const withdraw = read.call(this, peer, request, respond)
      if (withdraw === undefined) return undefined
      const withdrawals = waiting.get(request.key) ?? new Set()
      waiting.set(request.key, withdrawals.add(withdraw))
      return () => {
        const open = [...withdrawals]
        // Cleared first, because one call may abort a load and so come back to this function.
        withdrawals.clear()
        for (const each of open) each()
      }
    })
    await expectFound(/^not aborted before the last has gone/, IMPATIENT_CALLERS)
  })

  it('a primary that repeats an old failure to later callers', async () => {
    const { read } = Primary.prototype
    const failed = new WeakMap<Primary, Map<string, Reply>>()
    plant(Primary.prototype, 'read', function (this: Primary, peer, request, respond) {
      const failures = failed.get(this) ?? new Map<string, Reply>()
      failed.set(this, failures)
      const before = failures.get(request.key)
      if (before !== undefined && request.mode !== 'stored') {
        respond(before)
        return undefined
      }
      return read.call(this, peer, request, reply => {
        if (reply.type === 'loaded' && reply.code === 'ERR_MESH_LOAD') failures.set(request.key, reply)
        respond(reply)
      })
    })
    await expectFound(/^a failure is told once/, FAILING_ORIGIN)
  })

  it('a lease that outlives its holder', async () => {
    plant(LoadCoordinator.prototype, 'linkDown', () => {})
    await expectFound(/^(reads end in time|everything settles)/, {
      crash: true,
      callerLoads: true,
      slowOrigin: true,
      deletes: true,
      shop: true
    })
  })

  it('an error object that two callers share', async () => {
    const { read } = ReadCoalescer.prototype
    const errors = new Map<string, unknown>()
    plant(ReadCoalescer.prototype, 'read', async function (this: ReadCoalescer, ...request) {
      try {
        return await read.apply(this, request)
      } catch (error) {
        const { message } = error as Error
        errors.set(message, errors.get(message) ?? error)
        throw errors.get(message)
      }
    })
    await expectFound(/^each caller gets its own error/, FAILING_ORIGIN)
  })

  it('a key that is loaded again at once after a failure', async () => {
    plant(LoadBackoffs.prototype, 'of', () => undefined)
    await expectFound(/^a failed key rests/, FAILING_ORIGIN)
  })
})
