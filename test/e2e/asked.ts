/**
 * The parent's side of an IPC protocol. It calls the commands of a child process by name, each with a deadline. The
 * child's side is `answers.ts`.
 */
import type { ChildProcess } from 'node:child_process'
import type { Answer, Ask, CommandsOf } from './answers.ts'

const ASK_MS_MAX = 300_000
const PROCESS_EXITED: ReadonlySet<unknown> = new Set(['EPIPE', 'ECONNRESET', 'ERR_IPC_CHANNEL_CLOSED'])

export class AskedProcess<C extends CommandsOf<C>> {
  readonly pid: number
  readonly ended: Promise<void>
  readonly #child: ChildProcess
  readonly #waiting = new Map<number, { resolve(value: unknown): void; reject(error: Error): void }>()
  #askCount = 0
  #stderr = ''
  #hasEnded = false

  /** `onNotice` gets the messages of the child that answer no command. */
  constructor(child: ChildProcess, onNotice: (message: object) => void = () => {}) {
    this.#child = child
    this.pid = child.pid as number
    child.stderr?.setEncoding('utf8').on('data', (text: string) => {
      this.#stderr += text
    })
    child.on('message', (message: Answer | object) => {
      if ('ask' in message) this.#settle(message)
      else onNotice(message)
    })
    this.ended = new Promise(resolve =>
      child.once('close', (code, signal) => {
        this.#hasEnded = true
        const error = new Error(`process ${this.pid} exited (${code ?? signal})\n${this.#stderr}`)
        for (const { reject } of this.#waiting.values()) reject(error)
        resolve()
      })
    )
  }

  get stderr(): string {
    return this.#stderr
  }

  ask<N extends keyof C>(name: N, ...args: Parameters<C[N]>): Promise<Awaited<ReturnType<C[N]>>> {
    const ask = ++this.#askCount
    return new Promise((resolve, reject) => {
      const fail = (error: Error) => {
        clearTimeout(timer)
        this.#waiting.delete(ask)
        reject(error)
      }
      const timer = setTimeout(() => {
        fail(new Error(`process ${this.pid} did not answer '${String(name)}' within ${ASK_MS_MAX} ms\n${this.#stderr}`))
      }, ASK_MS_MAX)
      if (this.#hasEnded) return fail(new Error(`process ${this.pid} has exited\n${this.#stderr}`))
      this.#waiting.set(ask, {
        resolve: value => {
          clearTimeout(timer)
          this.#waiting.delete(ask)
          resolve(value as Awaited<ReturnType<C[N]>>)
        },
        reject: fail
      })
      this.send({ ask, name: String(name), args } satisfies Ask)
    })
  }

  /** Kills the process like a crash: none of its handlers runs. Resolves when the process has exited. */
  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    await this.ended
  }

  /** Stalls the process. Its sockets stay open, as under a debugger or in a paused container. */
  pause(): void {
    this.#child.kill('SIGSTOP')
  }

  resume(): void {
    this.#child.kill('SIGCONT')
  }

  /** A killed process counts as connected until the parent has read its end. Its open commands fail then. */
  protected send(message: object): void {
    this.#child.send(message, (error: NodeJS.ErrnoException | null) => {
      if (error !== null && !PROCESS_EXITED.has(error.code)) throw error
    })
  }

  #settle(message: Answer): void {
    const waiting = this.#waiting.get(message.ask)
    if ('value' in message) return waiting?.resolve(message.value)
    const { name, message: text, code, stack } = message.failure
    waiting?.reject(Object.assign(new Error(text), { name, code, stack: `in process ${this.pid}: ${stack}` }))
  }
}
