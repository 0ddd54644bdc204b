/**
 * Collects the metrics of all members, so that any process can report on the whole mesh.
 *
 * Reports are sent as JSON, because releases with different sets of metrics must still understand each other.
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

  /** Members that do not answer in time are left out. */
  async collect(peers: readonly PeerId[], timeoutMs: number): Promise<Report[]> {
    const reports = await Promise.all(peers.map(peer => this.#requestReport(peer, timeoutMs)))
    return [this.#deps.own(), ...reports.flatMap(report => report ?? [])]
  }

  async #requestReport(peer: PeerId, timeoutMs: number): Promise<Report | undefined> {
    const reply = await this.#deps.client.request(peer, { type: 'report' }, { timeoutMs })
    return reply.type === 'reported' ? reportOf(reply.json) : undefined
  }
}

function reportOf<Report extends object>(json: string): Report | undefined {
  const report: unknown = attempt(() => JSON.parse(json))
  return isObject(report) ? (report as Report) : undefined
}
