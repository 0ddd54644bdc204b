/**
 * Broadcasts server-sent events to the open pages.
 *
 * A page that reads too slowly is dropped, and reconnects by itself. Otherwise its events would pile up in the memory
 * of the application.
 */
import { events, text } from './responses.ts'

export const VIEWERS_MAX = 32
/** Maximum number of events queued for one viewer. It allows for a burst in one turn, during which no page can read. */
const WAITING_MAX = 256
/** A sample is large, so it counts as this number of events. */
const SAMPLE_WEIGHT = 16

export type Greeting = readonly (readonly [event: string, data: unknown])[]

/** The source of one stream of events. */
class Viewer {
  readonly isServing: () => boolean
  readonly #greeting: Uint8Array
  readonly #onDisconnect: (viewer: Viewer) => void
  #controller: ReadableStreamDefaultController<Uint8Array> | undefined
  #waiting = 0

  constructor(greeting: Uint8Array, isServing: () => boolean, onDisconnect: (viewer: Viewer) => void) {
    this.#greeting = greeting
    this.isServing = isServing
    this.#onDisconnect = onDisconnect
  }

  /** The stream calls it when it is made. */
  start(controller: ReadableStreamDefaultController<Uint8Array>): void {
    this.#controller = controller
    controller.enqueue(this.#greeting)
  }

  /** The stream calls it when the page has read everything. */
  pull(): void {
    this.#waiting = 0
  }

  /** The stream calls it when the page is closed. */
  cancel(): void {
    this.#onDisconnect(this)
  }

  get isTooSlow(): boolean {
    return this.#waiting >= WAITING_MAX
  }

  send(bytes: Uint8Array, weight: number): void {
    this.#waiting += weight
    this.#controller?.enqueue(bytes)
  }

  close(): void {
    this.#controller?.close()
  }

  /** Unlike `close`, it does not wait until the page has read the rest. */
  drop(): void {
    this.#controller?.error(new Error('The page reads too slowly.'))
  }
}

export class Viewers {
  readonly #viewers = new Set<Viewer>()
  readonly #onWatched: (isWatched: boolean) => void

  /** `onWatched` is called when the first viewer connects, and when the last one disconnects. */
  constructor(onWatched: (isWatched: boolean) => void) {
    this.#onWatched = onWatched
  }

  open(greeting: Greeting, isServing: () => boolean): Response {
    if (this.#viewers.size >= VIEWERS_MAX) {
      return text(503, `${VIEWERS_MAX} dashboards are open already. Close one of them, and try again.`)
    }
    const viewer = new Viewer(bytesOf(greeting), isServing, closed => this.#remove(closed))
    const stream = new ReadableStream<Uint8Array>(viewer)
    this.#viewers.add(viewer)
    if (this.#viewers.size === 1) this.#onWatched(true)
    return events(stream)
  }

  send(event: string, data: unknown): void {
    if (this.#viewers.size === 0) return
    const bytes = bytesOf([[event, data]])
    for (const viewer of this.#viewers) {
      if (viewer.isServing() && !viewer.isTooSlow) {
        viewer.send(bytes, event === 'sample' ? SAMPLE_WEIGHT : 1)
        continue
      }
      this.#remove(viewer)
      if (viewer.isTooSlow) viewer.drop()
      else viewer.close()
    }
  }

  /** Ends all streams. The pages reconnect, and the response to that explains why the dashboard is unavailable. */
  close(): void {
    for (const viewer of this.#viewers) {
      this.#remove(viewer)
      viewer.close()
    }
  }

  #remove(viewer: Viewer): void {
    if (this.#viewers.delete(viewer) && this.#viewers.size === 0) this.#onWatched(false)
  }
}

/** JSON has no line breaks, so one line of data is enough for each event. */
function bytesOf(all: Greeting): Uint8Array {
  return new TextEncoder().encode(
    all.map(([event, data]) => `event: ${event}\ndata: ${JSON.stringify(data)}\n\n`).join('')
  )
}
