/** Shows a test which messages a simulated member sends. */
import type { Message } from '../../lib/cluster/rpc/messages.ts'
import type { LocalMember } from '../../lib/member/local-member.ts'
import type { Cluster } from '../../lib/testing.ts'
import { mesh } from './scenario.ts'

export interface SentMessage {
  readonly peer: string
  readonly message: Message
}

/** Returns a list that gets each message which the member sends from now on. */
export function spyOnMessages(t: Cluster, index: number): SentMessage[] {
  const { outbox } = (mesh(t, index) as LocalMember).modules
  const { post } = outbox
  const sent: SentMessage[] = []
  outbox.post = (peer, call, message) => {
    sent.push({ peer, message })
    return post.call(outbox, peer, call, message)
  }
  return sent
}

/** Drops these messages of a member that is about to crash. A cut would deliver them when it heals. */
export function dropMessages(t: Cluster, index: number, isDropped: (sent: SentMessage) => boolean): void {
  const { outbox } = (mesh(t, index) as LocalMember).modules
  const { post } = outbox
  outbox.post = (peer, call, message) =>
    isDropped({ peer, message }) ? undefined : post.call(outbox, peer, call, message)
}
