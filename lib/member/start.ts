/**
 * The steps of a member that starts, until it can serve.
 *
 *   listen ─▶ find the others ─▶ features bring records back ─▶ get copies ─▶ take the partitions
 *
 * The application waits only a moment for the last two steps. Until they complete, the other members answer for it.
 */
import { pause, waitUntil } from '../base/async.ts'
import type { Modules } from './build-member.ts'

/** `start` waits this long for copies of the records that this member will have. After that, the application goes on. */
const COPY_MS_MAX = 1_000
/** The same for a member that comes back with its records. The others may have newer ones. */
const RETURN_MS_MAX = 10_000
/** A newcomer takes its partitions after this time, even if copies are missing. */
const WEIGHTLESS_MS_MAX = 10 * 60_000

/** Resolves with the placement id of this member, if it has brought records back. */
export async function joinMesh({
  transport,
  links,
  replicator,
  membership,
  lifecycles
}: Modules): Promise<string | undefined> {
  const addresses = await transport.start(links)
  replicator.start()
  await membership.join(addresses)
  let placementId: string | undefined
  for (const lifecycle of lifecycles) placementId = (await lifecycle.joined?.()) ?? placementId
  return placementId
}

export async function beginToServe(modules: Modules, placementId: string | undefined): Promise<void> {
  const { clock, log, lifecycles } = modules
  // After the pause, nobody waits for the copies any more, so an error would be lost.
  const taking = takeWeight(modules, placementId).catch((err: unknown) =>
    log.error({ err }, 'This member could not take its keys, and the others keep them. Restart it.')
  )
  await Promise.race([taking, pause(clock, placementId === undefined ? COPY_MS_MAX : RETURN_MS_MAX)])
  for (const lifecycle of lifecycles) await lifecycle.serving?.()
}

/** This member gets copies first, and partitions after that. Then they can answer at once. */
async function takeWeight(
  { clock, settings, replicator, membership }: Modules,
  placementId: string | undefined
): Promise<void> {
  const { weight } = settings
  if (weight === 0) return
  await replicator.prepare(weight, clock.monotonic() + WEIGHTLESS_MS_MAX, placementId !== undefined)
  membership.takeWeight(weight, placementId)
  // All others come back too, and until then a read would have to load what they bring.
  if (placementId !== undefined)
    await waitUntil(clock, clock.monotonic() + RETURN_MS_MAX, () => replicator.syncing === 0)
}
