/**
 * The metrics of all members, so that each process can answer for the whole mesh.
 *
 * A report travels as JSON. Releases differ in their metrics, and must still understand each other.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { attempt, isObject } from '../../base/thrown.ts'
import { REPORT_TEXT_MAX } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'

export interface MetricsCollectorDeps<Report> extends Pick<Context, 'client' | 'server'> {
  readonly own: () => Report
}

export class MetricsCollector<Report extends object> {
  readonly #deps: MetricsCollectorDeps<Report>

  constructor(deps: MetricsCollectorDeps<Report>) {
    this.#deps = deps
    deps.server.answer('report', () => {
      const json = JSON.stringify(deps.own())
      return json.length * 3 <= REPORT_TEXT_MAX ? { type: 'reported', json } : { type: 'overloaded' }
    })
  }

  /** Members that do not answer in time are missing. */
  async ofAll(peers: readonly PeerId[], timeoutMs: number): Promise<Report[]> {
    const reports = await Promise.all(peers.map(peer => this.#ask(peer, timeoutMs)))
    return [this.#deps.own(), ...reports.flatMap(report => report ?? [])]
  }

  async #ask(peer: PeerId, timeoutMs: number): Promise<Report | undefined> {
    const reply = await this.#deps.client.ask(peer, { type: 'report' }, { timeoutMs })
    return reply.type === 'reported' ? reportOf(reply.json) : undefined
  }
}

function reportOf<Report extends object>(json: string): Report | undefined {
  const report: unknown = attempt(() => JSON.parse(json))
  return isObject(report) ? (report as Report) : undefined
}
