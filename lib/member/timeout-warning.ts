/**
 * Warns the operator if reads and writes to one peer keep timing out. On a saturated or lossy network, the peer stays a
 * member, so no other warning is logged, and reads with a loader do not even fail.
 */
import { LRUCache } from 'lru-cache'
import type { PeerId } from '../base/ports/transport.ts'
import type { Context } from '../cluster/topology/context.ts'

/** The warning requires a timeout in this many seconds of the last minute. A lost member is declared dead sooner. */
const SECONDS_MIN = 10
const QUIET_MS = 600_000
const PEERS_MAX = 1_024

export function warnOfTimeouts({ client, clock, throttledLog, topology }: Context): void {
  const secondsOf = new LRUCache<PeerId, number[]>({ maxSize: PEERS_MAX, sizeCalculation: () => 1 })
  client.gaveUpOn.on(peer => {
    const second = Math.floor(clock.monotonic() / 1_000)
    const before = secondsOf.get(peer) ?? []
    if (before.at(-1) === second) return
    const seconds = [...before.filter(earlier => second - earlier < 60), second]
    secondsOf.set(peer, seconds)
    if (seconds.length < SECONDS_MIN) return
    throttledLog.warn(
      { err: 'timeouts', peer, type: 'calls', code: 'CACHEMESH_TIMEOUTS', quietMs: QUIET_MS },
      `${topology.nameOf(peer)} answers too late again and again, so calls fail or reads go to your database. If it or this process warns with CACHEMESH_LAGGING, begin there. Otherwise the network is probably full, or loses packets: check the traffic and the TCP retransmissions of both hosts.`
    )
  })
}
