/** A topic, as an application sees it. */
import type { Member } from './member.ts'

/**
 * Messages to all processes that listen. A message may be lost. So use a topic only for hints, such as a changed flag,
 * and a cache for everything else. A client (`listen: false`) hears no other client.
 */
export interface Topic<T> {
  readonly name: string
  /**
   * Sends a message to all listeners, also in this process, at most once. It is dropped if 32,768 messages or 4 MB wait.
   *
   * @example news.publish('sale')
   */
  publish(message: T): void
  /**
   * Waits until this process has sent its waiting messages.
   *
   * @example await news.flush()
   */
  flush(): Promise<void>
  /**
   * Calls `listener` with each new message and its publisher, if that member is known. The returned function unsubscribes.
   *
   * @example news.on(text => …)
   */
  on(listener: (message: T, from: Member) => void): () => void
}
