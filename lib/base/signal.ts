/**
 * A typed event emitter for a single event. Modules call the layers below them, and notify those above through signals.
 *
 * Listeners run synchronously, in the order in which they subscribed. `emit` is a plain loop, so it is cheap enough for
 * the request path.
 */
export class Signal<T> {
  readonly #listeners: ((event: T) => void)[] = []

  on(listener: (event: T) => void): void {
    this.#listeners.push(listener)
  }

  emit(event: T): void {
    for (const listener of this.#listeners) listener(event)
  }
}
