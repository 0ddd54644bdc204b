/**
 * A mesh opens no socket without need, and does not keep its process alive after `leave()`.
 *
 * @module-tag long
 */
import { execFile } from 'node:child_process'
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { afterEach, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import { createMesh, sharedMesh } from '../../../lib/index.ts'
import { run } from '../package/packed.ts'
import { addressOf, PROGRAMS, Processes, plainEnv, until } from '../processes.ts'
import type { ShortLife, ShortLifeReport } from './short-life.ts'

let processes: Processes

beforeEach(() => {
  processes = new Processes()
})

afterEach(() => processes.end())

/** Runs `short-life.ts` until it exits by itself. Fails if something keeps it alive. */
async function runShortLife(plan: ShortLife, env: NodeJS.ProcessEnv = {}): Promise<ShortLifeReport> {
  const { stdout } = await promisify(execFile)(
    process.execPath,
    [join(PROGRAMS, 'exits/short-life.js'), JSON.stringify(plan)],
    { env: plainEnv(processes.dir, env), maxBuffer: 2 ** 24 }
  )
  return JSON.parse(stdout)
}

/** Runs `last-call.ts`, and returns the outcome of its call. */
async function runLastCall(...words: string[]): Promise<string> {
  const options = { env: plainEnv(processes.dir) }
  return (await promisify(execFile)(process.execPath, [join(PROGRAMS, 'exits/last-call.js'), ...words], options)).stdout
}

function isNetwork(script: string): boolean {
  return /\/adapters\/libp2p\/|node_modules\/(@libp2p|libp2p|@chainsafe|@multiformats)\//.test(script)
}

describe('a mesh alone in its process', () => {
  it('opens no socket, loads no libp2p, and lets the process exit without leave()', async () => {
    const report = await runShortLife({ options: { name: 'shop', listen: false }, leave: false })
    expect(report).toMatchObject({ members: 1, value: 'loaded lamp', resources: [] })
    expect(report.scripts.length).toBeGreaterThan(10)
    expect(report.scripts.filter(isNetwork)).toEqual([])
  })

  it.each([
    ['get', 'ERR_MESH_LOAD_TIMEOUT'],
    ['ready', 'ERR_MESH_TIMEOUT'],
    ['transaction', '10'],
    ['behind', 'ada'],
    ['leave', 'left']
  ])('keeps the process alive until its last call has completed: %s', async (call, outcome) => {
    expect(await runLastCall(call)).toBe(outcome)
  })

  it('keeps the process alive until its disk has the last change', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'cachemesh-script-'))
    expect([await runLastCall('persist', folder), await runLastCall('persist', folder)]).toEqual(['1', '2'])
  })

  it('does not keep the process alive for a function or a stream of the application that never completes', async () => {
    expect(await runLastCall('stuck')).toBe('left')
  })

  it('does not keep the process alive for a call in virtual time', async () => {
    expect(await runLastCall('virtual')).toBe('ended')
  })

  it.each([
    ['VITEST', 'true'],
    ['JEST_WORKER_ID', '1']
  ])('is the default under a test runner that sets %s', async (name, value) => {
    const report = await runShortLife({ options: { name: 'shop' }, leave: false }, { [name]: value })
    expect(report).toMatchObject({ members: 1, resources: [] })
    expect(report.scripts.filter(isNetwork)).toEqual([])
  })

  it.each(['process', 'none'])('is the default under node --test --test-isolation=%s', async isolation => {
    await processes.member({ name: 'shop' })
    const file = join(processes.dir, 'alone.test.mjs')
    writeFileSync(
      file,
      `import { createMesh } from '${pathToFileURL(join(PROGRAMS, '../../lib/index.js'))}'
      await using mesh = await createMesh({ name: 'shop' })
      console.log('members:', mesh.members.length)`
    )
    const words = ['--test', `--test-isolation=${isolation}`, file]
    const { stdout } = await promisify(execFile)(process.execPath, words, { env: plainEnv(processes.dir) })
    expect(stdout).toContain('members: 1')
  })

  it('is not the default with the option listen, even under a test runner', async () => {
    const report = await runShortLife(
      { options: { name: 'shop', listen: '127.0.0.1:0' }, leave: true },
      { VITEST: 'true' }
    )
    // This also proves that the tests above would notice libp2p.
    expect(report.scripts.filter(isNetwork).length).toBeGreaterThan(0)
  })
})

it('the process of a member exits by itself after leave()', async () => {
  const other = await processes.member({ name: 'shop' })
  const member = await runShortLife({ options: { name: 'shop' }, members: 2, leave: true })
  expect(member).toMatchObject({ members: 2, value: 'loaded lamp' })
  const client = {
    options: { name: 'shop', listen: false as const },
    seeds: [await addressOf(other)],
    members: 2,
    leave: true
  }
  expect(await runShortLife(client)).toMatchObject({ members: 2, value: 'loaded lamp' })
  expect(await other.ask('members')).toHaveLength(1)
})

it.each([
  ['exits', 3],
  ['throws', 1]
])('a client that %s without leave() says goodbye over TLS, and stops reading its copies', async (how, code) => {
  const secret = 'a secret that is long enough for a mesh'
  const mesh = await createMesh({ name: 'exits', listen: '127.0.0.1:0', secret, discovery: [], log: false })
  onTestFinished(async () => void (await mesh.leave()))
  await mesh.cache('products', { ttl: '1h' }).set('lamp', 'red')
  const args = [join(PROGRAMS, 'exits/exiting-client.js'), how, mesh.members[0]?.addresses[0] as string, secret]
  // The goodbye is lost if the client has just sent something else, such as a ping. So one run may not be enough.
  await until('a goodbye has arrived', async () => {
    const departure = new Promise(resolve => mesh.on('leave', ({ status }) => resolve(status)))
    const ended = await run(process.execPath, args, { cwd: processes.dir, env: plainEnv(processes.dir) })
    expect(ended).toMatchObject({ code, output: expect.stringContaining('copy at exit: undefined') })
    return (await departure) === 'left'
  })
})

describe('a mesh in its process', () => {
  const options = { name: 'life', listen: false } as const

  it('is left by asynchronous disposal, and later calls fail with ERR_MESH_LEFT', async () => {
    const mesh = await createMesh(options)
    const cache = mesh.cache<string>('plain', { ttl: '1h' })
    await cache.set('key', 'value')
    await mesh[Symbol.asyncDispose]()
    expect(mesh.state).toBe('left')
    await expect(cache.get('key')).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
    await expect(mesh.ready()).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
    expect(() => mesh.cache('another', { ttl: '1h' })).toThrow(/has left the mesh 'life'/)
    // A second leave() is no error.
    await mesh.leave()
  })

  it('exists once for each name: a second createMesh fails, and sharedMesh returns the running mesh', async () => {
    const mesh = await createMesh(options)
    await expect(createMesh(options)).rejects.toMatchObject({
      code: 'ERR_MESH_REDEFINED',
      message: expect.stringContaining('sharedMesh')
    })
    expect(await sharedMesh(options)).toBe(mesh)
    await mesh.leave()
    const next = await sharedMesh(options)
    expect(next).not.toBe(mesh)
    expect(await sharedMesh(options)).toBe(next)
    await next.leave()
  })

  it('is forgotten when it has left, so that its memory can be freed', async () => {
    await (await createMesh(options)).leave()
    const running = (globalThis as Record<symbol, unknown>)[Symbol.for('cachemesh.running')] as Map<string, unknown>
    expect(running.has(options.name)).toBe(false)
  })

  it('keeps its options, and sharedMesh warns once if it gets different ones', async () => {
    const mesh = await createMesh({ ...options, memory: '1mb' })
    const warnings: string[] = []
    const log = {
      debug: () => {},
      info: () => {},
      error: () => {},
      warn: (_: object, line: string) => warnings.push(line)
    }
    await sharedMesh({ ...options, log })
    await sharedMesh({ ...options, memory: 1024 ** 2, log })
    expect(warnings).toEqual([])
    for (let i = 0; i < 2; i++)
      expect(await sharedMesh({ ...options, memory: '2mb', requestTimeout: '1s', log })).toBe(mesh)
    expect(warnings).toEqual([
      expect.stringContaining("'life' runs already with another memory, requestTimeout, and sharedMesh")
    ])
    await mesh.leave()
  })

  it('is made only once by two calls of sharedMesh at the same time', async () => {
    const [first, second] = await Promise.all([sharedMesh(options), sharedMesh(options)])
    expect(first).toBe(second)
    await first.leave()
  })
})
