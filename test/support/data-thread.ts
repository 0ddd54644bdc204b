/** Two members of the simulator as one process with `thread: true`. They share a real mailbox. */
import { MailboxReader, MailboxWriter } from '../../lib/features/thread/mailbox.ts'
import type { LocalMember } from '../../lib/member/local-member.ts'
import type { Cluster } from '../../lib/testing.ts'
import { mesh } from './scenario.ts'

/** Call it before the members start. A notification waits for the event loop of the application, as a real one does. */
export function pairWithThread(t: Cluster, application: number, thread: number): void {
  const { modules } = mesh(t, application) as LocalMember
  const reader = new MailboxReader(modules)
  const notify = (): void => modules.clock.defer(() => reader.notified())
  new MailboxWriter((mesh(t, thread) as LocalMember).modules, reader.mailbox, notify)
}
