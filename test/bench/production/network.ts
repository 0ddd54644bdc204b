/**
 * A network with a given round trip, on loopback and without privileges. Clients reach a server through a proxy in the
 * process `router.ts`. The proxy itself takes time, so the delay is calibrated against an echo server.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import type { Processes, Program } from '../processes.ts'
import { median } from '../rounds.ts'
import type { RouterOrder } from './router.ts'

const ANSWER_MS_MAX = 30_000
const CALIBRATIONS = 4
const PINGS = 100

export class Network {
  readonly #router: Program<unknown>
  readonly #echo = createServer({ noDelay: true }, socket => socket.pipe(socket))
  #probe!: Socket

  private constructor(router: Program<unknown>) {
    this.#router = router
  }

  static async start(processes: Processes, roundTripMs: number): Promise<Network> {
    const network = new Network(await processes.program('production/router', {}))
    await network.#connectProbe()
    await network.#calibrate(roundTripMs)
    return network
  }

  /** Returns the port at which the server on `port` is a round trip away. */
  openRoute(port: number): Promise<number> {
    return this.#ask({ do: 'open', port })
  }

  /** Connections are refused from now on, as by a host whose process has exited. */
  async closeRoute(port: number): Promise<void> {
    await this.#ask({ do: 'close', port })
  }

  /** Measures one round trip. Calls must not overlap. */
  async pingMs(): Promise<number> {
    const echoed = once(this.#probe, 'data', { signal: AbortSignal.timeout(ANSWER_MS_MAX) })
    const beganMs = performance.now()
    this.#probe.write('.')
    await echoed
    return performance.now() - beganMs
  }

  async idleRoundTripMs(): Promise<number> {
    const timesMs: number[] = []
    while (timesMs.length < PINGS) timesMs.push(await this.pingMs())
    return median(timesMs)
  }

  close(): void {
    this.#probe.destroy()
    this.#echo.close()
  }

  async #connectProbe(): Promise<void> {
    await once(this.#echo.listen(0, '127.0.0.1'), 'listening')
    const port = await this.openRoute((this.#echo.address() as AddressInfo).port)
    this.#probe = connect({ host: '127.0.0.1', port, noDelay: true })
    await once(this.#probe, 'connect')
  }

  async #calibrate(roundTripMs: number): Promise<void> {
    let oneWayMs = 0
    for (let i = 0; i < CALIBRATIONS; i++) {
      oneWayMs = Math.max(0, oneWayMs + (roundTripMs - (await this.idleRoundTripMs())) / 2)
      await this.#ask({ do: 'delay', oneWayMs })
    }
  }

  #ask<A>(order: RouterOrder): Promise<A> {
    return this.#router.ask(order, ANSWER_MS_MAX)
  }
}
