/**
 * A process with a mesh ends as it would without one, and hands its keys over first. The applications are in
 * `ending-application.ts`. One that never ends fails its test by the timeout.
 *
 * @module-tag long
 */
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import type { MeshOptions } from '../../../lib/index.ts'
import { type MemberProcess, PROGRAMS, Processes, plainEnv, until } from '../processes.ts'
import { NODE, OTHER_RUNTIMES } from '../runtimes/runtime-process.ts'
import type { Application } from './ending-application.ts'

const SHOP = { name: 'shop' }
const BLOG = { name: 'blog' }
const THREADED = { ...SHOP, thread: true }
const MANUAL = { ...SHOP, autoLeave: false }
const APPLICATION = join(PROGRAMS, 'exits/ending-application.js')
/** With these arguments, `unshare` runs a program as process 1 of a new namespace. */
const AS_PROCESS_1 = ['--user', '--map-current-user', '--pid', '--fork', '--kill-child']
const canRunProcess1 = spawnSync('unshare', [...AS_PROCESS_1, 'true']).status === 0

let processes: Processes
let keyCount = 0

/** `ended` resolves with the exit code or the signal, and with the output apart from 'ready'. */
function startProgram(program: string, ...args: string[]) {
  const child = spawn(program, args, { env: plainEnv(processes.dir), stdio: ['pipe', 'pipe', 'inherit'] })
  onTestFinished(() => void child.kill('SIGKILL'))
  let output = ''
  child.stdout.setEncoding('utf8').on('data', (text: string) => {
    output += text
  })
  const lines = () => output.split('\n').filter(line => line !== '' && line !== 'ready')
  return {
    child,
    printed: (line: string) => until(`the process prints '${line}'`, () => output.includes(`${line}\n`)),
    ended: once(child, 'close').then(([code, signal]) => ({ end: code ?? signal, lines: lines() }))
  }
}

function start(application: Application, { command } = NODE) {
  return startProgram(...(command as [string]), APPLICATION, JSON.stringify(application))
}

async function run(application: Application, signal?: NodeJS.Signals, runtime = NODE) {
  const { child, printed, ended } = start(application, runtime)
  if (signal !== undefined) {
    await printed('ready')
    child.kill(signal)
  }
  return ended
}

/** So many that each of two members owns some. */
function newKeys(): string[] {
  return Array.from({ length: 64 }, () => `cart ${keyCount++}`)
}

function startPeer({ name }: MeshOptions): Promise<MemberProcess> {
  return processes.member({ name, backups: 0, requestTimeout: '60s' })
}

async function lostKeys(peer: MemberProcess, keys: readonly string[]): Promise<string[]> {
  await until('the peer is alone', async () => (await peer.ask('members')).length === 1)
  const entries = await Promise.all(keys.map(key => peer.ask('get', key)))
  return keys.filter((key, i) => entries[i]?.value !== `of ${key}`)
}

describe('a process with a peer', () => {
  let peers: Record<string, MemberProcess>

  beforeAll(async () => {
    processes = new Processes()
    peers = { shop: await startPeer(SHOP), blog: await startPeer(BLOG) }
  })

  afterAll(() => processes.end())

  interface Ending {
    kind: Application['kind']
    meshes?: MeshOptions[]
    signal?: NodeJS.Signals
    end: number | NodeJS.Signals
    lines?: string[]
    losesKeys?: boolean
  }

  const ENDINGS: [string, Ending][] = [
    ['a script', { kind: 'script', end: 3 }],
    ['no handler, SIGTERM', { kind: 'server', signal: 'SIGTERM', end: 'SIGTERM' }],
    ['no handler, SIGINT', { kind: 'server', signal: 'SIGINT', end: 'SIGINT' }],
    ['a handler that only closes the server', { kind: 'closesServer', signal: 'SIGTERM', end: 0 }],
    ['a handler that calls process.exit()', { kind: 'exits', signal: 'SIGTERM', end: 4, losesKeys: true }],
    ['a handler that calls leave() and process.exit()', { kind: 'leavesAndExits', signal: 'SIGTERM', end: 4 }],
    ['a handler that exits if it is the last', { kind: 'exitsIfAlone', signal: 'SIGTERM', end: 5, losesKeys: true }],
    [
      'a handler that resends the signal if it is the last',
      { kind: 'resendsIfAlone', signal: 'SIGTERM', end: 'SIGTERM' }
    ],
    ['signal-exit', { kind: 'signalExit', signal: 'SIGTERM', end: 'SIGTERM', lines: ['cleaned up'] }],
    ["Nest's shutdown hooks", { kind: 'nest', signal: 'SIGTERM', end: 'SIGTERM', lines: ['cleaned up'] }],
    ['two meshes in a script', { kind: 'script', meshes: [SHOP, BLOG], end: 3 }],
    ['two meshes in a server', { kind: 'server', meshes: [SHOP, BLOG], signal: 'SIGTERM', end: 'SIGTERM' }],
    ['a mesh in a worker thread', { kind: 'worker', end: 0 }],
    ['thread: true in a script', { kind: 'script', meshes: [THREADED], end: 3 }],
    ['thread: true in a server', { kind: 'server', meshes: [THREADED], signal: 'SIGTERM', end: 'SIGTERM' }],
    ['autoLeave: false', { kind: 'server', meshes: [MANUAL], signal: 'SIGTERM', end: 'SIGTERM', losesKeys: true }]
  ]
  /** Nest does not start there, even without a mesh, and a worker thread has no event `beforeExit`. */
  const NOT_IN_DENO: Application['kind'][] = ['nest', 'worker']
  const cases = [NODE, ...OTHER_RUNTIMES].flatMap(runtime =>
    ENDINGS.filter(([, { kind }]) => runtime.name !== 'Deno' || !NOT_IN_DENO.includes(kind)).map(
      ([title, ending]) => [runtime.name, title, ending, runtime] as const
    )
  )

  it.each(cases)('ends as it does without a mesh, in %s: %s', async (_name, _title, ending, runtime) => {
    const { kind, meshes = [SHOP], signal, end, lines = [], losesKeys = false } = ending
    const keys = newKeys()
    expect(await run({ kind, meshes: [] }, signal, runtime)).toEqual({ end, lines })
    expect(await run({ kind, meshes, keys }, signal, runtime)).toEqual({ end, lines })
    for (const { name } of meshes) {
      const lost = await lostKeys(peers[name] as MemberProcess, keys)
      expect(lost.length > 0, `${name} has lost ${lost.length} keys`).toBe(losesKeys)
    }
  })

  it('completes calls that begin during the leave', async () => {
    const ended = await run({ kind: 'request', meshes: [SHOP], keys: newKeys() }, 'SIGTERM')
    expect(ended).toEqual({ end: 'SIGTERM', lines: ['of late cart'] })
    expect(await lostKeys(peers.shop as MemberProcess, ['late cart'])).toEqual([])
  })

  it('is not cancelled by node --test while it waits for the peer', async () => {
    const file = join(processes.dir, 'remote.test.mjs')
    writeFileSync(
      file,
      `import { test } from 'node:test'
      import { createMesh, local } from '${pathToFileURL(join(PROGRAMS, '../../lib/index.js'))}'
      const mesh = await createMesh({ name: 'shop', discovery: [local()], requestTimeout: '60s' })
      await mesh.ready({ members: 2, timeout: '2m' })
      const carts = mesh.cache('plain', { ttl: '1h', backups: 0 })
      for (const name of ['first', 'second'])
        test(name, async () => {
          for (const key of ${JSON.stringify(newKeys())}) await carts.set(key, name)
        })`
    )
    const ended = await startProgram(process.execPath, '--test', '--test-reporter=tap', file).ended
    expect(ended).toEqual({ end: 0, lines: expect.arrayContaining(['# pass 2', '# cancelled 0']) })
  })
})

describe('a process', () => {
  beforeEach(() => {
    processes = new Processes()
  })

  afterEach(() => processes.end())

  it('runs the example of the README, and exits', async () => {
    expect(await run({ kind: 'readme', meshes: [SHOP] })).toEqual({ end: 0, lines: ['query', 'product 42'] })
  })

  it.each([SHOP, THREADED])('has its values on the disk when it has exited: %j', async options => {
    const application: Application = { kind: 'readme', meshes: [{ ...options, persist: join(processes.dir, 'data') }] }
    expect(await run(application)).toEqual({ end: 0, lines: ['query', 'product 42'] })
    expect(await run(application)).toEqual({ end: 0, lines: ['product 42'] })
  })

  it.each<[Application['kind'], MeshOptions]>([
    ['call', SHOP],
    ['call', THREADED],
    ['topic', SHOP],
    ['topic', THREADED],
    ['election', SHOP],
    ['cronJob', SHOP],
    ['protocolServer', SHOP],
    ['leavesLater', MANUAL]
  ])('stays a member until its work has ended, and then exits: %s in %j', async (kind, options) => {
    expect(await run({ kind, meshes: [options] })).toEqual({ end: 0, lines: ['still a member'] })
  })

  it.runIf(canRunProcess1)('keeps serving after SIGTERM if it is process 1, and then exits', async () => {
    const application: Application = { kind: 'finishesRequest', meshes: [SHOP] }
    const node = [process.execPath, APPLICATION, JSON.stringify(application)]
    const { child, printed, ended } = startProgram('unshare', ...AS_PROCESS_1, ...node)
    await printed('ready')
    process.kill(Number(readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8')), 'SIGTERM')
    child.stdin.write('request\n')
    expect(await ended).toEqual({ end: 143, lines: ['answered'] })
  })

  /** A seed that never answers keeps `createMesh` waiting. Its first connection shows that the call has begun. */
  async function stopWhileStarting(command: readonly string[], options: MeshOptions) {
    const seed = createServer(socket => socket.on('error', () => {}).resume()).listen(0, '127.0.0.1')
    onTestFinished(() => void seed.close())
    await once(seed, 'listening')
    const seeds = [`127.0.0.1:${(seed.address() as AddressInfo).port}`]
    const application: Application = { kind: 'reportsStart', meshes: [options], seeds }
    const { child, ended } = start(application, { ...NODE, command: [...command, process.execPath] })
    await once(seed, 'connection')
    const pid = command.length === 0 ? child.pid : readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8')
    process.kill(Number(pid), 'SIGTERM')
    return ended
  }

  it.each([SHOP, THREADED])('ends by a SIGTERM while it starts, with %o', async options => {
    expect(await stopWhileStarting([], options)).toEqual({ end: 'SIGTERM', lines: [] })
  })

  it.runIf(canRunProcess1).each([SHOP, THREADED])('does so as process 1 too, with %o', async options => {
    expect(await stopWhileStarting(['unshare', ...AS_PROCESS_1], options)).toEqual({ end: 143, lines: [] })
  })

  async function leaveWhilePeerHangs() {
    const peer = await startPeer(SHOP)
    const leaver = start({ kind: 'reportsLeave', meshes: [SHOP], keys: newKeys() })
    await leaver.printed('ready')
    peer.pause()
    leaver.child.kill('SIGTERM')
    await leaver.printed('leaving')
    return leaver
  }

  it('ends at the deadline of its leave if its peer hangs', async () => {
    const { ended } = await leaveWhilePeerHangs()
    expect((await ended).end).toBe('SIGTERM')
  })

  it('ends by a second signal, without waiting for its leave', async () => {
    const { child, ended } = await leaveWhilePeerHangs()
    // An immediate repeat counts as the same signal.
    await sleep(200)
    child.kill('SIGINT')
    expect((await ended).end).toBe('SIGINT')
  })
})
