/** A fault for tests of near copies. */
import type { LocalMember } from '../../lib/member/local-member.ts'
import type { Cluster } from '../../lib/testing.ts'
import { mesh } from './scenario.ts'

/**
 * Lets the outbox of a primary refuse its invalidations to one holder, as a full lane does. Replies still pass: those to
 * writes have a reserve, and a lane may have room again a moment later. The returned function ends the fault.
 */
export function refuseInvalidations(t: Cluster, primary: number, holder: number): () => void {
  const { outbox } = (mesh(t, primary) as LocalMember).modules
  const { post } = outbox
  const { id } = mesh(t, holder)
  outbox.post = (peer, call, message) =>
    peer === id && message.type === 'invalidate' ? undefined : post.call(outbox, peer, call, message)
  return () => {
    outbox.post = post
  }
}
