/**
 * The worker thread that runs the member and the Redis server, as the main thread sees it.
 *
 * In a thread of its own, the member answers the others while the application loads its modules or blocks the event loop,
 * and its sockets do not keep the process alive. The main thread can also wait for it synchronously, which is the only way
 * to wait in a `--require` module and in a listener for 'exit'.
 */
import { createRequire } from 'node:module'
import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from 'node:worker_threads'
import { WrongUsage } from '../cli/call.ts'
import type { Options } from '../cli/options.ts'

/** Both are well above the deadlines of `createMesh` and `leave`, so they apply only if the thread hangs. */
const START_MS_MAX = 60_000
const LEAVE_MS_MAX = 30_000

export interface ThreadData {
  readonly options: Options
  readonly port: MessagePort
  /** The number of reports that the thread has sent. A change wakes the main thread. */
  readonly sent: Int32Array
}

export type Report =
  | { readonly type: 'listening'; readonly url: string }
  | { readonly type: 'failed'; readonly message: string }
  | { readonly type: 'left' }
  | Warning

interface Warning {
  readonly type: 'warning'
  readonly warning: { name: string; message: string; code: string | undefined; detail: string | undefined }
}

export class MemberThread {
  readonly #port: MessagePort
  readonly #sent = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT))
  #hasEnded = false

  constructor(options: Options, { NODE_OPTIONS, ...env }: NodeJS.ProcessEnv) {
    const { port1, port2 } = new MessageChannel()
    const worker = new Worker(new URL('./member-program.js', import.meta.url), {
      name: 'cachemesh',
      workerData: { options, port: port2, sent: this.#sent } satisfies ThreadData,
      transferList: [port2],
      // The options of Node belong to the application. The main thread prints the warnings.
      execArgv: ['--no-warnings', ...yarnOptions()],
      env
    })
    worker.unref()
    // The application cannot go on without its server, and a process manager restarts only a process that has ended.
    worker.once('error', cause => {
      this.#hasEnded = true
      throw new Error('The thread of cachemesh/register has crashed.', { cause })
    })
    this.#port = port1
    // Only warnings arrive through the event loop. `#waitForReport` receives all other reports synchronously.
    port1.on('message', emitWarning).unref()
  }

  /** Blocks until the member has joined and the server listens. */
  waitForUrl(): string {
    const report = this.#waitForReport(START_MS_MAX)
    if (report?.type === 'listening') return report.url
    if (report?.type === 'failed') throw new WrongUsage(report.message)
    throw new Error(`The thread of cachemesh/register has not started within ${START_MS_MAX / 1_000} s.`)
  }

  /** Blocks until the member has handed its keys over. */
  leave(): void {
    if (this.#hasEnded) return
    this.#hasEnded = true
    this.#port.postMessage('leave')
    const report = this.#waitForReport(LEAVE_MS_MAX)
    if (report?.type === 'left') return
    const reason = report?.type === 'failed' ? report.message : `no answer within ${LEAVE_MS_MAX / 1_000} s`
    process.stderr.write(`cachemesh/register: The member may not have handed its keys over: ${reason}\n`)
  }

  #waitForReport(timeoutMs: number): Report | undefined {
    const untilMs = performance.now() + timeoutMs
    for (let leftMs = timeoutMs; leftMs > 0; leftMs = untilMs - performance.now()) {
      // Read the count first. A report that arrives after the look at the port then ends the wait at once.
      const sent = Atomics.load(this.#sent, 0)
      const report: Report | undefined = receiveMessageOnPort(this.#port)?.message
      if (report === undefined) Atomics.wait(this.#sent, 0, sent, leftMs)
      else if (report.type === 'warning') emitWarning(report)
      else return report
    }
    return undefined
  }
}

/** `process.emitWarning` waits for the next tick, which a process that exits does not reach. */
function emitWarning({ warning }: Warning): void {
  process.emit('warning', Object.assign(new Error(warning.message), warning))
}

/** Yarn's Plug'n'Play keeps packages in zip files. The thread finds its program only with the module that reads them. */
function yarnOptions(): string[] {
  return process.versions.pnp === undefined ? [] : ['--require', createRequire(import.meta.url).resolve('pnpapi')]
}
