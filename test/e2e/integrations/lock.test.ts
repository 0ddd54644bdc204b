/** Locks, a leader and ticks on three real processes, through a kill, a frozen process and a rolling restart. */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { PROGRAMS, plainEnv, until } from '../processes.ts'
import type { LockEvent } from './lock-member.ts'

type Held = Extract<LockEvent, { token: number }>

class Rivals {
  readonly #dir = mkdtempSync(join(tmpdir(), 'cachemesh-locks-'))
  readonly #file = join(this.#dir, 'events')
  readonly #events: LockEvent[] = []
  readonly running = new Set<ChildProcess>()

  constructor() {
    writeFileSync(this.#file, '')
    onTestFinished(async () => {
      await Promise.all([...this.running].map(child => this.stop(child, 'SIGKILL')))
      rmSync(this.#dir, { recursive: true })
    })
  }

  /** Resolves when the process has had the mutex, which shows that it is a member, and that it is not starved. */
  async start(): Promise<void> {
    const program = [join(PROGRAMS, 'integrations/lock-member.js'), this.#file]
    const child = spawn(process.execPath, program, { env: plainEnv(this.#dir), stdio: 'ignore' })
    this.running.add(child)
    await this.holds('mutex', pid => pid === child.pid)
  }

  async stop(child: ChildProcess, signal: NodeJS.Signals): Promise<void> {
    this.running.delete(child)
    if (child.kill(signal)) await once(child, 'exit')
  }

  events(): readonly LockEvent[] {
    const lines = readFileSync(this.#file, 'utf8').split('\n').slice(0, -1)
    for (const line of lines.slice(this.#events.length)) this.#events.push(JSON.parse(line))
    return this.#events
  }

  held(name: string): Held[] {
    return this.events().filter((event): event is Held => 'name' in event && event.name === name)
  }

  /** Waits until one of these processes holds the lock, and returns it. */
  async holds(name: string, isWanted: (pid: number) => boolean = () => true): Promise<ChildProcess> {
    const before = this.held(name).length
    const holder = (): ChildProcess | undefined => {
      const pids = this.held(name).map(({ pid }) => pid)
      const last = pids.slice(before).findLast(isWanted)
      return [...this.running].find(({ pid }) => pid === last)
    }
    await until(`a process holds the ${name}`, () => holder() !== undefined)
    return holder() as ChildProcess
  }
}

it('never has two holders, a token that goes back, or a tick that runs twice', { tags: ['long'] }, async () => {
  const rivals = new Rivals()
  await Promise.all([rivals.start(), rivals.start(), rivals.start()])

  await rivals.stop(await rivals.holds('leader'), 'SIGKILL')
  await rivals.start()

  const frozen = await rivals.holds('leader')
  frozen.kill('SIGSTOP')
  for (const name of ['leader', 'mutex']) await rivals.holds(name, pid => pid !== frozen.pid)
  frozen.kill('SIGCONT')
  await rivals.holds('mutex', pid => pid === frozen.pid)

  for (const child of [...rivals.running]) {
    await rivals.stop(child, 'SIGTERM')
    expect(child.exitCode).toBe(0)
    await rivals.start()
  }
  await rivals.holds('leader')

  for (const name of ['leader', 'mutex']) {
    const held = rivals.held(name).sort((a, b) => a.validAtMs - b.validAtMs)
    const wentBack = held.filter(({ token }, i) => token < (held[i - 1]?.token ?? 0))
    const shared = held.filter(({ token, pid }, i) => token === held[i - 1]?.token && pid !== held[i - 1]?.pid)
    expect({ wentBack, shared }).toEqual({ wentBack: [], shared: [] })
    expect(new Set(held.map(({ token }) => token)).size).toBeGreaterThan(3)
  }
  const ticks = rivals.events().flatMap(event => ('tick' in event ? [event.tick] : []))
  expect(ticks.length).toBeGreaterThan(10)
  expect(new Set(ticks).size).toBe(ticks.length)
})
