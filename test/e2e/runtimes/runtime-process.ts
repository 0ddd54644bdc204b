/**
 * Programs that run in Node, Bun or Deno, and answer calls of a test. The calls are lines of JSON on stdin and stdout,
 * because the IPC channels of these runtimes differ. The variables BUN and DENO name the programs of the runtimes.
 */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { PROGRAMS, plainEnv } from '../processes.ts'
import type { Calls, Reply } from './answer-calls.ts'

export interface Runtime {
  readonly name: string
  /** The program and its options. */
  readonly command: readonly string[]
}

const installed = (name: string, program: string | undefined, ...args: string[]): Runtime[] =>
  program ? [{ name, command: [program, ...args] }] : []

export const NODE: Runtime = { name: 'Node', command: [process.execPath] }
export const OTHER_RUNTIMES = [
  ...installed('Bun', process.env.BUN),
  ...installed('Deno', process.env.DENO, 'run', '--allow-all')
]

export class RuntimeProcess<C extends Calls> {
  readonly exited: Promise<unknown>
  /** All that the process has written to stderr. */
  log = ''
  readonly #child: ChildProcessWithoutNullStreams
  readonly #waiting = new Map<number, (reply: Reply) => void>()
  #lastId = 0

  /** Each process has a temporary directory of its own, so it finds no socket file of another. */
  constructor([program, ...args]: readonly string[], file: string) {
    const { NODE_OPTIONS: _, ...env } = plainEnv(mkdtempSync(join(tmpdir(), 'runtime-')))
    this.#child = spawn(program as string, [...args, join(PROGRAMS, 'runtimes', file)], { env })
    this.exited = once(this.#child, 'exit').then(([code, signal]) => code ?? signal)
    this.#child.stdin.on('error', () => {})
    this.#child.stderr.on('data', text => {
      this.log += text
    })
    createInterface(this.#child.stdout).on('line', line => {
      const reply: Reply = JSON.parse(line)
      this.#waiting.get(reply.id)?.(reply)
    })
    this.#child.on('close', () => {
      for (const [id, settle] of this.#waiting) settle({ id, error: `the process has exited: ${this.log}` })
    })
  }

  async call<K extends keyof C & string>(name: K, ...args: Parameters<C[K]>): Promise<Awaited<ReturnType<C[K]>>> {
    const id = ++this.#lastId
    this.#child.stdin.write(`${JSON.stringify([id, name, args])}\n`)
    const { value, error } = await new Promise<Reply>(resolve => this.#waiting.set(id, resolve))
    this.#waiting.delete(id)
    if (error !== undefined) throw new Error(error)
    return value as never
  }

  /** Resolves with the exit code or the signal. */
  kill(signal: NodeJS.Signals = 'SIGKILL'): Promise<unknown> {
    this.#child.kill(signal)
    return this.exited
  }
}
