/** A topic, as an application sees it. */
import type { Member } from './member.ts'

/**
 * Messages to all processes that listen. A message may be lost. So use a topic only for hints, such as a changed flag,
 * and a cache for everything else. A client (`listen: false`) hears no other client.
 */
export interface Topic<T> {
  readonly name: string
  /**
   * Sends a message to all listeners, those in this process included. Each gets it once or not at all. The call returns
   * at once. If too many messages wait, it drops this one and counts it in `topicMessagesDroppedTotal`.
   *
   * @example news.publish('sale')
   */
  publish(message: T): void
  /**
   * Calls `listener` for each message from now on, with the member that published it. Messages of members that this one
   * does not know are dropped. Returns a function that removes the listener.
   *
   * @example news.on(text => …)
   */
  on(listener: (message: T, from: Member) => void): () => void
}
