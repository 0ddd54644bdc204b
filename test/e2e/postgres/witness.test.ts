/**
 * Real processes whose witness is a real PostgreSQL. None of them has another way to find the others.
 *
 * @module-tag long
 */
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import type { Member } from '../../../lib/index.ts'
import type { Plan } from '../member.ts'
import { addressOf, allReady, EVENT_MS_MAX, PROGRAMS, Processes, plainEnv, until } from '../processes.ts'
import { POSTGRES_BIN, PostgresServer, WITHOUT_POSTGRES } from './postgres-server.ts'

/** In this folder, the name of the package stands for its build, and `pg` is installed. */
const ROOT = resolve(import.meta.dirname, '../../..')
const CLI = resolve(PROGRAMS, '../../commonjs/cli.js')
const FINISHING = join(PROGRAMS, 'postgres/finishing-program.js')
const SERVER = "console.log('listens'); setInterval(() => {}, 60_000)"
const SECRET = 'the secret of a mesh with a witness in PostgreSQL'

let server: PostgresServer
let processes: Processes
let plan: Plan
let meshCount = 0

beforeAll(async () => {
  if (POSTGRES_BIN !== undefined) server = await PostgresServer.start()
})

beforeEach(({ skip }) => {
  skip(POSTGRES_BIN === undefined, WITHOUT_POSTGRES)
  processes = new Processes()
  const name = `shop-${++meshCount}`
  plan = { name, secret: SECRET, seeds: [], witnessUrl: `${server.url}?application_name=${name}` }
})

afterEach(() => processes?.end())

afterAll(() => server?.end())

describe('processes with a witness', () => {
  it('find each other, and leave no row of a member behind', async () => {
    const members = await processes.mesh(3, plan)
    await members[0]?.ask('set', 'lamp', 30)
    expect(await members[2]?.ask('get', 'lamp')).toMatchObject({ value: 30 })
    expect(await memberRows()).toHaveLength(3)
    await Promise.all(members.map(member => member.ask('leave')))
    expect(await memberRows()).toEqual([])
    await until('the connections are closed', async () => (await connectionCount()) === 0)
  })

  it('have one vote and one connection each, also with a thread', async () => {
    const members = [await processes.member({ ...plan, thread: true }), await processes.member(plan)]
    await allReady(members, 3)
    const withKeys = (await members[1]?.ask('members'))?.filter(({ weight }) => weight > 0).map(({ id }) => id)
    expect(withKeys).toHaveLength(2)
    await expect.poll(voters, { timeout: EVENT_MS_MAX }).toEqual(withKeys?.sort())
    expect([await memberRows(), await connectionCount()]).toEqual([withKeys, 2])
    await members[0]?.ask('leave')
    expect(await memberRows()).toHaveLength(1)
  })

  it.for([false, true])('say goodbye at process.exit(), also with a thread (%s)', async thread => {
    const survivor = await processes.member(plan)
    // A goodbye is lost if its socket or its thread is busy just then, so one of several is enough.
    for (let exits = 1; exits <= 5; exits++) {
      const exiting = await processes.member({ ...plan, thread })
      await until('both vote', async () => (await voters()).length === 2)
      await until('it has its keys', async () => (await survivor.ask('members')).filter(hasKeys).length === 2)
      await survivor.ask('set', 'lamp', exits)
      await exiting.ask('exit')
      await until('it has departed', async () => (await survivor.ask('departures')).length === exits)
      await until('one votes', async () => (await voters()).length === 1)
      expect(await survivor.ask('get', 'lamp')).toMatchObject({ value: exits })
      if ((await survivor.ask('departures')).includes('left')) break
    }
    expect(await survivor.ask('departures')).toContain('left')
  })

  it('serve while the database is stopped, and survive a crash meanwhile', async () => {
    const [first, second, third] = await processes.mesh(3, plan)
    await until('all three vote', async () => (await voters()).length === 3)
    const isUnreachable = async () => (await first?.ask('stats'))?.witnessUnreachable === 1
    await server.whileStopped(async () => {
      await until('the witness is missed', isUnreachable)
      await third?.kill()
      await first?.ask('set', 'lamp', 30)
      expect(await second?.ask('get', 'lamp')).toMatchObject({ value: 30 })
    })
    await until('the witness has the new voters', async () => (await voters()).length === 2)
    expect(await first?.ask('warnings')).toContainEqual(expect.stringContaining('the witness is unreachable'))
  })

  it('fail to start with the SQL to run, if their role may not create the table', async () => {
    await server.query('CREATE ROLE app LOGIN')
    await server.query('CREATE DATABASE empty')
    const witnessUrl = server.urlOf({ role: 'app', database: 'empty' })
    await expect(processes.member({ ...plan, witnessUrl })).rejects.toMatchObject({
      code: 'ERR_MESH_OPTION',
      message: expect.stringMatching(/CREATE TABLE .* GRANT .* TO app;$/)
    })
  })
})

describe.for(['pg', 'postgres'])('a finished program with the package %s', client => {
  it('exits by itself, and removes its row', async () => {
    expect(await node([FINISHING, plan.name, client, server.url])).toBe('written\n')
    expect([await memberRows(), (await voters()).length]).toEqual([[], 1])
  })

  it('exits by itself while the database hangs', async () => {
    const silent = createServer(socket => socket.resume()).listen(0, '127.0.0.1')
    onTestFinished(() => void silent.close())
    await once(silent, 'listening')
    const url = `postgres://127.0.0.1:${(silent.address() as AddressInfo).port}/shop`
    expect(await node([FINISHING, plan.name, client, url])).toBe('ERR_MESH_NO_QUORUM\n')
  })
})

it('a process with a row and a wrong secret does not join, and has a quorum of its own', async () => {
  const member = await processes.member(plan)
  await member.ask('set', 'lamp', 30)
  const stranger = processes.start()
  const secret = `not ${SECRET}`
  await stranger.ask('create', { ...plan, secret })
  expect(await memberRows()).toHaveLength(2)
  expect([await stranger.ask('members'), await member.ask('members')]).toMatchObject([
    [{ self: true }],
    [{ self: true }]
  ])
  await stranger.ask('set', 'lamp', 0)
  expect(await rowsWhere("id LIKE 'voters:%'")).toHaveLength(2)
  expect(await member.ask('get', 'lamp')).toMatchObject({ value: 30 })

  const env = { CACHEMESH_SECRET: secret }
  expect(await listedPids(env)).toEqual([stranger.pid])
  expect(await node([CLI, 'top', '--once', '--timeout', '1m'], env)).toContain(`[${stranger.pid}]`)
})

describe('the command line', () => {
  it('finds a mesh through the table, in the region that it is given', async () => {
    const member = await processes.member({ ...plan, region: 'eu' })
    await expect(listedPids()).rejects.toMatchObject({ code: 1, stderr: expect.stringMatching(/lists no .*--region/) })
    expect(await listedPids({}, '--region', 'eu')).toEqual([member.pid])
    const down = { CACHEMESH_WITNESS: 'postgres://127.0.0.1:1/shop' }
    expect(await listedPids(down, '--seeds', await addressOf(member))).toEqual([member.pid])
  })

  it.for([
    { name: 'join', args: [CLI, 'join'] },
    { name: 'cachemesh/register', args: ['--import', 'cachemesh/register', '--eval', SERVER] }
  ])('$name votes until it leaves', async ({ args }) => {
    const member = await processes.member(plan)
    const child = spawn(process.execPath, args, { cwd: ROOT, env: environment(), stdio: ['ignore', 'pipe', 'ignore'] })
    onTestFinished(() => void child.kill('SIGKILL'))
    const exited = once(child, 'exit')
    let output = ''
    child.stdout.on('data', text => {
      output += text
    })
    await until('it has started, and handles signals', () => output.includes('listens'))
    await until('both vote', async () => (await voters()).length === 2)
    expect((await member.ask('members')).map(({ pid }) => pid)).toContain(child.pid)
    child.kill('SIGTERM')
    await exited
    expect(await memberRows()).toHaveLength(1)
  })
})

function hasKeys({ weight }: Member): boolean {
  return weight > 0
}

function environment(extra: NodeJS.ProcessEnv = {}): NodeJS.ProcessEnv {
  const mesh = { CACHEMESH_NAME: plan.name, CACHEMESH_SECRET: SECRET, CACHEMESH_WITNESS: server.url }
  return plainEnv(processes.dir, { ...mesh, ...extra })
}

/** The output of a program that ends by itself with the code 0. */
async function node(args: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<string> {
  const options = { cwd: ROOT, env: environment(env), timeout: EVENT_MS_MAX, killSignal: 'SIGKILL' } as const
  return (await promisify(execFile)(process.execPath, args, options)).stdout
}

async function listedPids(env: NodeJS.ProcessEnv = {}, ...args: readonly string[]): Promise<number[]> {
  const members: Member[] = JSON.parse(await node([CLI, 'members', '--json', '--timeout', '1m', ...args], env))
  return members.map(({ pid }) => pid)
}

function rowsWhere(condition: string): Promise<Record<string, unknown>[]> {
  return server.query(`SELECT id, data FROM cachemesh_witness.rows WHERE mesh = '${plan.name}' AND ${condition}`)
}

async function memberRows(): Promise<string[]> {
  return (await rowsWhere("id NOT LIKE 'voters:%'")).map(({ id }) => String(id)).sort()
}

async function voters(): Promise<string[]> {
  return (await rowsWhere("id LIKE 'voters:%'")).flatMap(({ data }) => JSON.parse(String(data)).ids).sort()
}

async function connectionCount(): Promise<number> {
  return (await server.query(`SELECT FROM pg_stat_activity WHERE application_name = '${plan.name}'`)).length
}
