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
   * at once. If 32,768 messages or 4 MB wait in this process, it drops this one and warns.
   *
   * @example news.publish('sale')
   */
  publish(message: T): void
  /**
   * Waits until this process has sent the messages that wait now, at up to 8 MB a second. Call it now and then in a long
   * loop. It does not tell that they have arrived.
   *
   * @example await news.flush()
   */
  flush(): Promise<void>
  /**
   * Calls `listener` for each message from now on, with the member that published it. Messages of members that this one
   * does not know are dropped. Returns a function that removes the listener.
   *
   * @example news.on(text => …)
   */
  on(listener: (message: T, from: Member) => void): () => void
}
