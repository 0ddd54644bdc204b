/**
 * The startup of a member, up to the point at which it can serve.
 *
 *   listen ─▶ discover the others ─▶ features restore records ─▶ receive copies ─▶ take the partitions
 *
 * The application waits only a moment for the last two steps. Until they complete, the other members answer for it. In
 * a busy mesh, it does not wait at all, and they take much longer (`cluster/topology/join-pacer.ts`).
 */
import { pause, waitUntil } from '../base/async.ts'
import type { Modules } from './build-member.ts'

/**
 * Maximum time that `start` waits for copies of this member's future records. The transfer then continues in the
 * background.
 */
const COPY_MS_MAX = 1_000
/** The same limit for a member that has restored its records, because the others may have newer ones. */
const RETURN_MS_MAX = 10_000
/** A newcomer takes its partitions after this time, even if copies are missing. */
const WEIGHTLESS_MS_MAX = 10 * 60_000

/** Resolves with the placement id of this member, if it has restored records. */
export async function joinMesh({
  transport,
  links,
  replicator,
  membership,
  joinPacer,
  lifecycles
}: Modules): Promise<string | undefined> {
  const addresses = await transport.start(links)
  replicator.start()
  await membership.join(addresses)
  joinPacer.joined()
  let placementId: string | undefined
  for (const lifecycle of lifecycles) placementId = (await lifecycle.joined?.()) ?? placementId
  return placementId
}

export async function beginToServe(modules: Modules, placementId: string | undefined): Promise<void> {
  const { clock, log, joinPacer, lifecycles } = modules
  // Log errors here, because nothing awaits this promise once the pause has ended.
  const taking = takeWeight(modules, placementId).catch((err: unknown) =>
    log.error({ err }, 'This member could not take its keys, and the others keep them. Restart it.')
  )
  if (placementId !== undefined) await Promise.race([taking, pause(clock, RETURN_MS_MAX)])
  else if (!joinPacer.servesFirst) await Promise.race([taking, pause(clock, COPY_MS_MAX)])
  for (const lifecycle of lifecycles) await lifecycle.serving?.()
}

/** Receives copies of the records before taking their partitions, so that it can serve them immediately. */
async function takeWeight(
  { clock, settings, replicator, membership, joinPacer }: Modules,
  placementId: string | undefined
): Promise<void> {
  const { weight } = settings
  // A member that has restored its records needs no copies. They would only grow older during a wait.
  if (joinPacer.servesFirst && placementId === undefined) await joinPacer.whenTakeoverIsDue()
  if (weight > 0) {
    await replicator.prepare(weight, clock.monotonic() + WEIGHTLESS_MS_MAX, placementId !== undefined)
    membership.takeWeight(weight, placementId)
  }
  joinPacer.tookOver()
  // The other members may be restarting too. Until the partitions have synced, a read would have to load values that
  // they are restoring.
  if (placementId !== undefined)
    await waitUntil(clock, clock.monotonic() + RETURN_MS_MAX, () => replicator.syncing === 0)
}
