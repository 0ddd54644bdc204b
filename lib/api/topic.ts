/** A topic, as an application sees it. */
import type { Member } from './member.ts'

/**
 * Messages to all processes that listen. Those of one publisher arrive in order and at most once. They are not stored:
 * a process that was frozen or cut off misses some, and `onGap` tells it. A client (`listen: false`) hears no other client.
 */
export interface Topic<T> {
  readonly name: string
  /**
   * Sends a message of up to 16 MB to all listeners, also in this process. If 32,768 messages or 64 MB wait, the oldest
   * are dropped.
   *
   * @example news.publish('sale')
   */
  publish(message: T): void
  /**
   * Waits until the other processes have received the messages of this one and know its subscriptions, for 10 s at most.
   *
   * @example await news.flush()
   */
  flush(): Promise<void>
  /**
   * Calls `listener` with each new message and its publisher. The returned function unsubscribes.
   *
   * @example news.on(text => …)
   */
  on(listener: (message: T, from: Member) => void): () => void
  /**
   * Calls `listener` when this process may have missed messages while it listened. The returned function removes it.
   *
   * @example news.onGap(() => reloadAll())
   */
  onGap(listener: () => void): () => void
  /**
   * Returns the members that listen to this topic and can be reached now, including this one.
   *
   * @example news.subscribers().length
   */
  subscribers(): Member[]
}
