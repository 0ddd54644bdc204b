/** Helpers for tests that act at an exact moment of a join or a leave. */
import type { LocalMember } from '../../lib/member/local-member.ts'
import type { Cluster } from '../../lib/testing.ts'
import { mesh } from './scenario.ts'

const STEP_MS = 0.1
const WAIT_MS_MAX = 10_000

/** Lets the member leave. When it restarts, it joins with the same id, and so gets the same partitions again. */
export async function withoutMember(t: Cluster, index: number): Promise<void> {
  await t.until(mesh(t, index).leave())
  await t.run('2s')
}

/** Advances the time in steps that are shorter than a network delay. */
export async function runUntil(t: Cluster, isReached: () => boolean): Promise<void> {
  const untilMs = t.now + WAIT_MS_MAX
  while (!isReached()) {
    if (t.now > untilMs) throw new Error(`Expected ${isReached} to become true within ${WAIT_MS_MAX} ms.`)
    await t.run(STEP_MS)
  }
}

/**
 * Runs until the member takes its weight or gives it up. `onChange` is called in that turn, before the member has sent
 * anything about it.
 */
export function untilTableChanges(t: Cluster, index: number, onChange = (): void => {}): Promise<void> {
  const { self, partitionMap } = (mesh(t, index) as LocalMember).modules
  const hadWeight = partitionMap.table.has(self)
  let hasChanged = false
  const changed = new Promise<void>(resolve => {
    partitionMap.changed.on(({ after }) => {
      if (hasChanged || after.has(self) === hadWeight) return
      hasChanged = true
      onChange()
      resolve()
    })
  })
  return t.until(changed, WAIT_MS_MAX)
}
