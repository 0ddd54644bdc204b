/**
 * Starts real processes for a test, and stops them. The test is their origin. Each `Processes` has its own temporary
 * directory, in which the default `local()` looks for members. So a test never meets the members of another mesh.
 */
import { type ChildProcess, fork } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { AskedProcess } from './asked.ts'
import type { Commands, Load, OriginAnswer, OriginReply, OriginRequest, Plan } from './member.ts'

/** The duration of one call of the origin. */
const ORIGIN_MS = 50
const POLL_MS = 20
/** An event that has not happened by then will not happen. It is no measure of speed, so it is long. */
export const EVENT_MS_MAX = 120_000

/** The directory of the compiled programs. This file itself may run from source or compiled. */
export const PROGRAMS = import.meta.filename.endsWith('.ts')
  ? resolve(import.meta.dirname, '../../dist/test/e2e')
  : import.meta.dirname

/**
 * An environment without the variables of the test runner. With them, a mesh would stay alone in its process. In a test,
 * warnings of Node are written down (`node-warnings.ts`).
 */
export function plainEnv(dir: string, extraEnv: NodeJS.ProcessEnv = {}): NodeJS.ProcessEnv {
  const { PATH, USER, NODE_WARNINGS } = process.env
  const watched = NODE_WARNINGS && {
    NODE_WARNINGS,
    NODE_OPTIONS: `--import=${pathToFileURL(join(PROGRAMS, 'warned.js'))}`
  }
  return { PATH, USER, HOME: dir, TMPDIR: dir, TEMP: dir, ...watched, ...extraEnv }
}

export class MemberProcess extends AskedProcess<Commands> {
  constructor(child: ChildProcess, origin: (load: Load) => Promise<OriginAnswer>) {
    super(child, message => {
      if ('load' in message) void this.#load(message as OriginRequest, origin)
    })
  }

  async #load({ load, details }: OriginRequest, origin: (load: Load) => Promise<OriginAnswer>): Promise<void> {
    this.send({ load, answer: await origin(details) } satisfies OriginReply)
  }
}

export class Processes {
  readonly dir = mkdtempSync(join(tmpdir(), 'cachemesh-e2e-'))
  /** All calls of the origin, in their order. */
  readonly loads: Load[] = []
  readonly #started: MemberProcess[] = []

  /** Starts a process that has no mesh yet. */
  start(extraEnv: NodeJS.ProcessEnv = {}, programs = PROGRAMS): MemberProcess {
    const child = fork(join(programs, 'member.js'), {
      env: plainEnv(this.dir, extraEnv),
      execArgv: [],
      serialization: 'advanced',
      stdio: ['ignore', 'ignore', 'pipe', 'ipc']
    })
    const member = new MemberProcess(child, load => this.#origin(load))
    this.#started.push(member)
    return member
  }

  /** Starts a process with a member. Resolves when `createMesh` has resolved there. */
  async member(plan: Plan): Promise<MemberProcess> {
    const process = this.start()
    await process.ask('create', plan)
    return process
  }

  /** Starts `count` members at once. Resolves when they are one mesh. */
  async mesh(count: number, plan: Plan): Promise<MemberProcess[]> {
    const members = Array.from({ length: count }, () => this.start())
    await Promise.all(members.map(member => member.ask('create', plan)))
    await allReady(members, count)
    return members
  }

  async end(): Promise<void> {
    await Promise.all(this.#started.splice(0).map(process => process.kill()))
    rmSync(this.dir, { recursive: true, force: true })
  }

  async #origin(load: Load): Promise<OriginAnswer> {
    this.loads.push(load)
    await sleep(ORIGIN_MS)
    return { value: `loaded ${String(load.key)}` }
  }
}

export async function allReady(
  members: readonly MemberProcess[],
  count: number,
  timeoutMs = EVENT_MS_MAX
): Promise<void> {
  await Promise.all(members.map(member => member.ask('ready', count, timeoutMs)))
}

/** The sorted ids of the members in each view. */
export function viewsOf(members: readonly MemberProcess[]): Promise<string[][]> {
  return Promise.all(members.map(async member => (await member.ask('members')).map(each => each.id).sort()))
}

export async function addressOf(member: MemberProcess): Promise<string> {
  const self = (await member.ask('members')).find(each => each.self)
  const address = self?.addresses[0]
  if (address === undefined) throw new Error(`process ${member.pid} does not listen`)
  return address
}

/** Checks again and again until `holds` returns true. Returns the time that this took. */
export async function until(
  what: string,
  holds: () => boolean | Promise<boolean>,
  msMax = EVENT_MS_MAX
): Promise<number> {
  const beganMs = performance.now()
  while (performance.now() - beganMs < msMax) {
    if (await holds()) return performance.now() - beganMs
    await sleep(POLL_MS)
  }
  throw new Error(`did not happen within ${msMax} ms: ${what}`)
}

/** The first of `count` free ports in a row. They are below the range that the system assigns by itself. */
export async function freePorts(count: number): Promise<number> {
  for (let tries = 0; tries < 50; tries++) {
    const from = 12_000 + Math.floor(Math.random() * 15_000)
    const free = await Promise.all(Array.from({ length: count }, (_, i) => isFree(from + i)))
    if (free.every(Boolean)) return from
  }
  throw new Error(`no ${count} free ports in a row`)
}

function isFree(port: number): Promise<boolean> {
  return new Promise(resolve => {
    const server = createServer()
    server.once('error', () => resolve(false))
    server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)))
  })
}

/** A socket file exists from `bind` on, a moment before its server accepts connections. */
export function isListening(path: string): Promise<boolean> {
  return new Promise(resolve => {
    const socket = connect(path, () => {
      socket.destroy()
      resolve(true)
    })
    socket.on('error', () => resolve(false))
  })
}
