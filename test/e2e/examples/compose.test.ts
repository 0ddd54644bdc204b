/**
 * The commands of `demo/compose.yaml` and `demo/Dockerfile`, as processes of this machine. The names of the services
 * become ports here, and nothing else changes.
 *
 * @module-tag long
 */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { parse } from 'yaml'
import { freePorts, PROGRAMS, plainEnv, until } from '../processes.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const CLI = resolve(PROGRAMS, '../../lib/integrations/cli/main.js')
const PASSWORD = 'only for this test'

interface Service {
  readonly entrypoint?: readonly string[]
  readonly command: readonly string[]
  readonly environment: Readonly<Record<string, string>>
  readonly ports: readonly string[]
}

const compose: { services: Readonly<Record<string, Service>> } = parse(read('compose.yaml'), { merge: true })
const services = Object.entries(compose.services)
const dockerfile = read('Dockerfile')
const dir = mkdtempSync(join(tmpdir(), 'cachemesh-compose-'))
const children: ChildProcess[] = []
let firstPort = 0

beforeAll(async () => {
  firstPort = await freePorts(3 * services.length)
  for (const [i, [, service]] of services.entries()) {
    const [program, ...args] = [...(service.entrypoint ?? entrypoint()), ...service.command]
    const command = args.map(arg => asHere(arg, i))
    const [file, first] = program === 'cachemesh' ? [process.execPath, [CLI]] : [program as string, []]
    // The program of the dashboard imports `cachemesh` by its name, which leads to this project.
    const child = spawn(file, [...first, ...command], { cwd: ROOT, env: environment(service), stdio: 'ignore' })
    children.push(child)
  }
})

afterAll(() => {
  for (const child of children) child.kill('SIGKILL')
  rmSync(dir, { recursive: true, force: true })
})

it('starts three members and a dashboard, and only this machine can reach their ports', () => {
  const published = services.map(([name, { ports }]) => [name, ...ports])
  expect(published).toEqual([
    ['cache-1', '127.0.0.1:6379:6379'],
    ['cache-2', '127.0.0.1:6380:6379'],
    ['cache-3', '127.0.0.1:6381:6379'],
    ['dashboard', '127.0.0.1:3000:3000']
  ])
})

it('the health check of the image passes when a member answers, and not before', async () => {
  const [, check] = /^HEALTHCHECK [\s\S]*? CMD (\[[\s\S]*?\])\n\n/m.exec(dockerfile) ?? []
  const [, option, code] = JSON.parse((check as string).replaceAll('\\\n', '')) as [string, string, string]
  const isHealthy = (port: number): Promise<boolean> =>
    promisify(execFile)(process.execPath, [option, code.replace('6379', String(port))]).then(
      () => true,
      () => false
    )
  await until('the first member is healthy', () => isHealthy(redisPortOf(0)))
  // The dashboard service has no Redis server.
  expect(await isHealthy(redisPortOf(3))).toBe(false)
})

it('each member answers Redis clients with the values of the others', async () => {
  const clients = [0, 1, 2].map(i => new Redis(redisPortOf(i), { password: PASSWORD, maxRetriesPerRequest: null }))
  try {
    await clients[0]?.set('tea', 'green')
    await until('all members have the value', async () => {
      const values = await Promise.all(clients.map(client => client.get('tea')))
      return values.every(value => value === 'green')
    })
  } finally {
    for (const client of clients) client.disconnect()
  }
})

it('the dashboard opens with the access token that `cachemesh token` prints, and shows all members', async () => {
  const env = environment(compose.services.dashboard as Service)
  const { stdout } = await promisify(execFile)(process.execPath, [CLI, 'token', '--json'], { env })
  const { token } = JSON.parse(stdout) as { token: string }
  const page = `http://127.0.0.1:${firstPort + 2 * services.length + 3}/cachemesh/stats`
  await until('the dashboard shows the three members and itself', async () => {
    const response = await fetch(page, { headers: { cookie: `cachemesh=${token}` } }).catch(() => undefined)
    if (response?.ok !== true) return false
    return ((await response.json()) as { members: readonly unknown[] }).members.length === services.length
  })
  expect((await fetch(page)).status).toBe(403)
})

it('all exit by themselves when they are told to stop', async () => {
  const ends = children.map(child => once(child, 'exit'))
  for (const child of children) child.kill('SIGTERM')
  // The last service is the dashboard. It has no handler, so the signal terminates it.
  expect(await Promise.all(ends)).toEqual([...Array(3).fill([0, null]), [null, 'SIGTERM']])
})

function read(file: string): string {
  return readFileSync(join(ROOT, 'demo', file), 'utf8')
}

function entrypoint(): string[] {
  return JSON.parse(/^ENTRYPOINT (.+)$/m.exec(dockerfile)?.[1] as string)
}

/** Each service has a port for members, one for Redis clients, and one for the dashboard. */
function asHere(text: string, service: number): string {
  return text
    .replace(/cache-(\d):7700/g, (_, number) => `127.0.0.1:${firstPort + Number(number) - 1}`)
    .replace('0.0.0.0:7700', `127.0.0.1:${firstPort + service}`)
    .replace('0.0.0.0:6379', `127.0.0.1:${redisPortOf(service)}`)
    .replace('listen(3000)', `listen(${firstPort + 2 * services.length + service})`)
}

function redisPortOf(service: number): number {
  return firstPort + services.length + service
}

function environment({ environment }: Service): NodeJS.ProcessEnv {
  const secrets = {
    CACHEMESH_SECRET: 'a secret for this test, which is long enough',
    CACHEMESH_REDIS_PASSWORD: PASSWORD
  }
  const given = Object.entries(environment).map(([name, value]) => {
    const [, variable] = /^\$\{(\w+):\?/.exec(value) ?? []
    return [name, variable === undefined ? value : secrets[variable as keyof typeof secrets]]
  })
  return plainEnv(dir, Object.fromEntries(given))
}
