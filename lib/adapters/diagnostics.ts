/**
 * Publishes traces on Node's tracing channels `cachemesh.get`, `cachemesh.load` and so on. Each has the usual events
 * `start`, `end`, `asyncStart`, `asyncEnd` and `error`.
 *
 * Node's tracePromise is not used, because it would put the result, a cached value, into the context.
 */
import { tracingChannel } from 'node:diagnostics_channel'
import { directly, type TraceChannel, type TraceContext, tracingOf, type Within } from '../base/ports/tracing.ts'

class NodeTraceChannel implements TraceChannel {
  readonly #channel: ReturnType<typeof tracingChannel>

  constructor(name: string) {
    this.#channel = tracingChannel(`cachemesh.${name}`)
  }

  get hasSubscribers(): boolean {
    return this.#channel.hasSubscribers
  }

  trace<T>(context: TraceContext, work: (within: Within) => Promise<T>): Promise<T> {
    const { start, end, asyncStart, asyncEnd, error } = this.#channel
    const ended = (): void => {
      asyncStart.publish(context)
      asyncEnd.publish(context)
    }
    const begin = async (): Promise<T> => {
      const within = context.within ?? directly
      return within(() => work(within))
    }
    const done = start.runStores(context, () => {
      const running = begin()
      end.publish(context)
      return running
    })
    return done.then(
      value => {
        ended()
        return value
      },
      (thrown: unknown) => {
        context.error = thrown
        error.publish(context)
        ended()
        throw thrown
      }
    )
  }
}

export const nodeTracing = tracingOf(name => new NodeTraceChannel(name))
