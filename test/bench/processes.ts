/**
 * The processes of a benchmark. When the benchmark ends in any way, they are killed, and their temporary directory is
 * removed.
 */
import { type ChildProcess, fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { accessSync, constants, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { type AddressInfo, connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { exitOnSignals } from '../support/command-line.ts'

const START_MS_MAX = 30_000
const POLL_MS = 20

export interface Server {
  readonly port: number
  readonly child: ChildProcess
}

export class Processes {
  readonly directory = mkdtempSync(join(tmpdir(), 'cachemesh-bench-'))
  readonly #running = new Set<ChildProcess>()

  constructor() {
    process.once('exit', () => {
      this.#killAll()
      rmSync(this.directory, { recursive: true, force: true })
    })
    exitOnSignals()
  }

  /** Starts a program of this folder. Its first message says that it has started. */
  async program<First>(
    name: string,
    plan: object,
    execArgv: readonly string[] = [],
    startMsMax = START_MS_MAX
  ): Promise<Program<First>> {
    const program = this.launch<First>(name, plan, execArgv, startMsMax)
    await program.started
    return program
  }

  /** Like `program`, but returns as soon as the process exists. */
  launch<First>(name: string, plan: object, execArgv: readonly string[], startMsMax: number): Program<First> {
    const child = fork(join(import.meta.dirname, `${name}.js`), [JSON.stringify(plan)], {
      env: this.#env(),
      execArgv: [...execArgv],
      serialization: 'advanced',
      stdio: ['ignore', 'inherit', 'inherit', 'ipc']
    })
    this.#watch(child)
    return new Program<First>(name, child, startMsMax)
  }

  /** Starts another server on a free port. Resolves as soon as the server answers. */
  async server(command: string, args: (port: number) => readonly string[]): Promise<Server> {
    const port = await freePort()
    const child = spawn(command, args(port), { env: this.#env(), stdio: 'ignore', cwd: this.directory })
    this.#watch(child)
    const untilMs = performance.now() + START_MS_MAX
    while (!(await answers(port))) {
      if (child.exitCode !== null || performance.now() > untilMs) throw new Error(`${command} did not start`)
      await sleep(POLL_MS)
    }
    return { port, child }
  }

  async endAll(): Promise<void> {
    const ended = [...this.#running].map(child => once(child, 'exit'))
    this.#killAll()
    await Promise.all(ended)
  }

  #killAll(): void {
    for (const child of this.#running) child.kill('SIGKILL')
  }

  #watch(child: ChildProcess): void {
    this.#running.add(child)
    child.once('exit', () => this.#running.delete(child))
  }

  /** Leaves out the variables of a test runner, which make a mesh stay alone. Temporary files go to `directory`. */
  #env(): NodeJS.ProcessEnv {
    const { PATH, HOME, USER } = process.env
    return { PATH, HOME, USER, TMPDIR: this.directory }
  }
}

/** A running program. It answers messages one by one. */
export class Program<First> {
  readonly child: ChildProcess
  readonly started: Promise<First>
  readonly #name: string
  #ended: Promise<never>

  constructor(name: string, child: ChildProcess, startMsMax: number) {
    this.#name = name
    this.child = child
    this.#ended = once(child, 'exit').then(([code, signal]) => {
      throw new Error(`${name} exited with ${code ?? signal}`)
    })
    // `#answer` reports the end of the process. Between two answers the rejection must not count as unhandled.
    this.#ended.catch(() => {})
    this.started = this.#answer(startMsMax)
  }

  ask<A>(message: object, msMax: number): Promise<A> {
    const answer = this.#answer<A>(msMax)
    this.child.send(message)
    return answer
  }

  async end(): Promise<void> {
    if (this.child.exitCode !== null || this.child.signalCode !== null) return
    const ended = once(this.child, 'exit')
    this.child.kill('SIGKILL')
    await ended
  }

  async #answer<A>(msMax: number): Promise<A> {
    const finished = new AbortController()
    try {
      const timeout = sleep(msMax, undefined, { signal: finished.signal }).then(() => {
        throw new Error(`${this.#name} did not answer within ${msMax} ms`)
      })
      const [answer] = (await Promise.race([once(this.child, 'message', finished), this.#ended, timeout])) as [unknown]
      if (typeof answer === 'object' && answer !== null && 'error' in answer) throw new Error(String(answer.error))
      return answer as A
    } finally {
      finished.abort()
    }
  }
}

/** The CPU time of all threads of these processes. Only Linux tells it, so it is NaN elsewhere. */
export function processorUsOf(processes: readonly Pick<ChildProcess, 'pid'>[]): number {
  if (processes.length === 0 || !existsSync('/proc/self/schedstat')) return Number.NaN
  const files = processes.flatMap(({ pid }) =>
    readdirSync(`/proc/${pid}/task`).map(thread => `/proc/${pid}/task/${thread}/schedstat`)
  )
  return files.reduce((us, file) => us + Number.parseInt(readFileSync(file, 'utf8'), 10) / 1_000, 0)
}

/** Whether a program of that name is on the PATH. */
export function isInstalled(command: string): boolean {
  return (process.env.PATH ?? '').split(delimiter).some(directory => {
    try {
      accessSync(join(directory, command), constants.X_OK)
      return true
    } catch {
      // The program is not in this directory, or cannot be executed.
      return false
    }
  })
}

export async function freePort(): Promise<number> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  server.close()
  await once(server, 'close')
  return port
}

function answers(port: number): Promise<boolean> {
  const socket = connect(port, '127.0.0.1')
  return new Promise(resolve => {
    socket.once('connect', () => resolve(true)).once('error', () => resolve(false))
  }).then(isOpen => {
    socket.destroy()
    return isOpen as boolean
  })
}
