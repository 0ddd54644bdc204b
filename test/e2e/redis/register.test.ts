/**
 * `cachemesh/register` in real processes, from the built package.
 *
 * @module-tag long
 */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { Redis } from 'ioredis'
import { afterEach, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import { AskedProcess } from '../asked.ts'
import { run } from '../package/packed.ts'
import { freePorts, PROGRAMS, plainEnv, until } from '../processes.ts'
import type { Commands, Handler } from './redis-application.ts'

/** In this folder, the name of the package stands for its build. */
const ROOT = resolve(import.meta.dirname, '../../..')
const REGISTER = ['--import', 'cachemesh/register']
const URL_OF_SERVER = /^redis:\/\/:[\w-]{32,}@127\.0\.0\.1:\d+$/
const PARTS = 'REDIS_HOST=host,REDIS_PORT=port,REDIS_PASSWORD=password'
const KEYS = Array.from({ length: 200 }, (_, i) => `key ${i}`)

let dir: string
let children: { child: ChildProcess; closed: Promise<unknown> }[]

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), 'cachemesh-register-'))
  children = []
})

afterEach(async () => {
  for (const { child } of children) child.kill('SIGKILL')
  await Promise.all(children.map(({ closed }) => closed))
  rmSync(dir, { recursive: true, force: true })
})

describe('an application', () => {
  it('shares its keys with its other processes, through ioredis and node-redis', async () => {
    const first = await application()
    const second = await application()
    await first.ask('write', KEYS)
    expect(await second.ask('read', KEYS)).toEqual(KEYS)
    expect(await second.ask('readWithNodeRedis', 'key 7')).toBe('key 7')
  })

  it('has a server that refuses clients without its own password', async () => {
    const first = await application()
    const second = await application()
    const own = new URL(await first.ask('url'))
    const other = new URL(await second.ask('url'))
    const client = clientOf(`redis://${own.host}`)
    await expect(client.get('key')).rejects.toThrow('NOAUTH')
    await expect(client.auth(other.password)).rejects.toThrow('WRONGPASS')
  })

  it('shares its server with its threads and child processes, which need no port', async () => {
    const parent = await application({ CACHEMESH_LISTEN: `127.0.0.1:${await freePorts(1)}` })
    const url = await parent.ask('url')
    expect(await parent.ask('urlOfThread')).toBe(url)
    expect(await parent.ask('urlOfChild', {})).toBe(url)
    expect(await parent.ask('urlOfChild', { CACHEMESH_NAME: '' })).toBe(url)
  })

  it.for([{ REDIS_URL: '' }, { CACHEMESH_NAME: 'another' }, { CACHEMESH_REDIS_VARIABLES: 'REDIS_URL,PUBSUB' }])(
    'has a child with its own server, if it passes %j',
    async env => {
      const parent = await application()
      const ofChild = await parent.ask('urlOfChild', env)
      expect(ofChild).toMatch(URL_OF_SERVER)
      expect(ofChild).not.toBe(await parent.ask('url'))
    }
  )

  it('loses no confirmed write when a process is killed', async () => {
    const killed = await application()
    const survivor = await application()
    await killed.ask('write', KEYS)
    await killed.kill()
    expect(await survivor.ask('read', KEYS)).toEqual(KEYS)
  })
})

describe('an application that reads a host, a port and a password', () => {
  const parentOf = () => application({ CACHEMESH_REDIS_VARIABLES: `REDIS_URL,${PARTS}` })
  const WITHOUT_URL = { CACHEMESH_REDIS_VARIABLES: PARTS, REDIS_URL: '' }

  it('gets them under its own names, and no URL', async () => {
    const script = `const { db__host: host, db__port: port, db__pass: password, REDIS_URL = 'no URL' } = process.env
      const redis = new (require('ioredis').Redis)({ host, port, password })
      redis.ping().then(reply => console.log(reply, host, REDIS_URL)).then(() => redis.quit())`
    const env = { CACHEMESH_REDIS_VARIABLES: 'db__host=host, db__port=port, db__pass=password' }
    expect(await node(['-e', script], env)).toEqual({ code: 0, output: 'PONG 127.0.0.1 no URL\n' })
  })

  it('shares its server with its child processes', async () => {
    const parent = await parentOf()
    expect(await parent.ask('portOfChild', WITHOUT_URL)).toBe(new URL(await parent.ask('url')).port)
  })

  it.for([{ REDIS_PORT: '' }, { CACHEMESH_NAME: 'another' }])(
    'has a child with its own server, if it passes %j',
    async env => {
      const parent = await parentOf()
      const port = await parent.ask('portOfChild', { ...WITHOUT_URL, ...env })
      expect(port).not.toBe(new URL(await parent.ask('url')).port)
    }
  )
})

describe('the end of a process', () => {
  const ENDS: [NodeJS.Signals, Handler, { end: number | string; shutdowns: string | null }][] = [
    ['SIGTERM', 'none', { end: 'SIGTERM', shutdowns: null }],
    ['SIGINT', 'none', { end: 'SIGINT', shutdowns: null }],
    ['SIGTERM', 'exits at once', { end: 3, shutdowns: null }],
    ['SIGTERM', 'writes, then exits', { end: 3, shutdowns: '2' }],
    ['SIGINT', 'writes, then closes its client', { end: 0, shutdowns: '2' }],
    ['SIGTERM', 'writes, then sends the signal again', { end: 'SIGTERM', shutdowns: '2' }],
    ['SIGTERM', 'acts only as the sole listener', { end: 'SIGTERM', shutdowns: null }]
  ]

  // Two processes end together. Without a handover, the keys that only these two hold would be lost.
  it.for(ENDS)(
    'at %s with the handler "%s" is as with Redis, and loses no key',
    async ([signal, handler, expected]) => {
      const ending = [await application(), await application()]
      await ending[0]?.ask('write', KEYS)
      const survivor = await application()
      for (const each of ending) await each.ask('handle', signal, handler)
      for (const { child } of ending) child.kill(signal)
      await Promise.all(ending.map(({ ended }) => ended))
      expect(ending.map(({ child }) => child.signalCode ?? child.exitCode)).toEqual([expected.end, expected.end])
      expect(await survivor.ask('read', [...KEYS, 'shutdowns'])).toEqual([...KEYS, expected.shutdowns])
    }
  )

  it('comes by itself when a script has closed its client', async () => {
    const survivor = await application()
    const script = `const redis = new (require('ioredis').Redis)(process.env.REDIS_URL)
      redis.set('from', 'a script').then(() => redis.quit())`
    expect(await node(['-e', script])).toMatchObject({ code: 0 })
    expect(await survivor.ask('read', ['from'])).toEqual(['a script'])
  })
})

describe('each worker has its own server in one mesh', () => {
  const WORKER = join(PROGRAMS, 'redis/redis-worker.js')
  const WORKERS = 2

  async function expectOneMesh(file: string): Promise<void> {
    const urls = (): string[] => readFileSync(file, 'utf8').split('\n').slice(0, -1)
    await until('all workers have reached their server', () => urls().length === WORKERS)
    expect(new Set(urls().map(url => new URL(url).port)).size).toBe(WORKERS)
    const [first, second] = urls().map(clientOf) as [Redis, Redis]
    // Workers that start at the same moment may find each other a little later.
    await until('the workers share a key', async () => {
      await first.set('key', 'shared')
      return (await second.get('key')) === 'shared'
    })
  }

  function emptyFile(): string {
    writeFileSync(join(dir, 'urls'), '')
    return join(dir, 'urls')
  }

  it('under node:cluster, with a range of ports', async () => {
    const from = await freePorts(WORKERS + 1)
    const URLS_FILE = emptyFile()
    start(WORKER, { WORKERS: `${WORKERS}`, URLS_FILE, CACHEMESH_LISTEN: `127.0.0.1:${from}-${from + WORKERS}` })
    await expectOneMesh(URLS_FILE)
  })

  it.for(['cluster', 'fork'])('in the %s mode of PM2, with the variables of its configuration file', async mode => {
    // As if PM2 had been started by a process with a server.
    const { output: inherited } = await node(['-p', 'process.env.REDIS_URL'])
    const env = { CACHEMESH_NAME: 'shop', REDIS_URL: inherited.trim(), URLS_FILE: emptyFile() }
    const app = { script: WORKER, exec_mode: mode, instances: WORKERS, node_args: REGISTER, env }
    const config = join(dir, 'ecosystem.json')
    writeFileSync(config, JSON.stringify({ apps: [{ ...app, autorestart: false, pmx: false }] }))
    const program = createRequire(import.meta.url).resolve('pm2/bin/pm2')
    const ofPm2 = { PM2_HOME: join(dir, 'pm2'), PM2_DISCRETE_MODE: 'true', PM2_DISABLE_VERSION_CHECK: 'true' }
    const pm2 = (...args: string[]) =>
      run(process.execPath, [program, ...args], { cwd: ROOT, env: plainEnv(dir, ofPm2) })
    try {
      expect(await pm2('start', config)).toMatchObject({ code: 0 })
      await expectOneMesh(env.URLS_FILE)
    } finally {
      await pm2('kill')
    }
  })
})

describe('the environment', () => {
  it('may name other variables for the URL, and REDIS_URL then stays as it is', async () => {
    const env = { CACHEMESH_REDIS_VARIABLES: 'REDIS, PUBSUB', REDIS_URL: 'redis://queues' }
    const { output } = await node(['-p', "['REDIS', 'PUBSUB', 'REDIS_URL'].map(name => process.env[name]).join()"], env)
    const [first, ...others] = output.trim().split(',')
    expect(first).toMatch(URL_OF_SERVER)
    expect(others).toEqual([first, 'redis://queues'])
  })

  it('configures the member', async () => {
    const alone = await application({ CACHEMESH_MIN_MEMBERS: '2' })
    await expect(clientOf(await alone.ask('url')).set('key', 'value')).rejects.toThrow(/minMembers/)
  })

  it('may name a directory, from which the keys are restored after a restart of all processes', async () => {
    const env = { CACHEMESH_PERSIST: join(dir, 'cache') }
    const before = await application(env)
    await before.ask('write', KEYS)
    before.child.kill('SIGTERM')
    await before.ended
    const after = await application(env)
    expect(await after.ask('read', KEYS)).toEqual(KEYS)
  })

  it('starts no member in npm, which would take the port of the application', async () => {
    writeFileSync(join(dir, 'package.json'), JSON.stringify({ scripts: { start: 'node -p process.env.REDIS_URL' } }))
    const NODE_OPTIONS = `--require ${JSON.stringify(join(ROOT, 'dist/commonjs/register.js'))}`
    const env = envWith({ NODE_OPTIONS, CACHEMESH_LISTEN: `127.0.0.1:${await freePorts(1)}` })
    const { output } = await run('npm', ['start', '--silent'], { cwd: dir, env })
    expect(output.trim()).toMatch(URL_OF_SERVER)
  })

  it("lets the member's warnings reach the application", async () => {
    const script = `process.on('warning', ({ name, code }) => code === 'CACHEMESH_ALONE' && (console.log(name), process.exit()))
      setInterval(() => {}, 1000)`
    const { output } = await node(['-e', script], { CACHEMESH_SEEDS: `127.0.0.1:${await freePorts(1)}` })
    expect(output).toMatch(/^CacheMeshWarning\n.*\[CACHEMESH_ALONE\] CacheMeshWarning: /s)
  })

  it.for([
    [{ CACHEMESH_NAME: '' }, /Set CACHEMESH_NAME/],
    [{ REDIS_URL: 'redis://:hunter2@cache' }, /^(?!.*hunter2).*REDIS_URL is already set/],
    [{ CACHEMESH_REDIS_VARIABLES: 'redis://:hunter2@cache' }, /^(?!.*hunter2).*Expected CACHEMESH_REDIS_VARIABLES/],
    [{ CACHEMESH_REDIS_VARIABLES: 'REDIS_URL,REDIS_PASSWORD=hunter2' }, /^(?!.*hunter2).*entry 2 is not/],
    [{ CACHEMESH_REDIS_VARIABLES: 'REDIS_HOST=host,REDIS_PORT=port' }, /no variable for the password/],
    [{ CACHEMESH_REDIS_VARIABLES: 'REDIS_PASSWORD=password' }, /no variable for the port/],
    [{ CACHEMESH_REDIS_VARIABLES: PARTS, REDIS_HOST: 'cache' }, /REDIS_HOST is already set/],
    [{ CACHEMESH_REDIS_VARIABLES: PARTS, REDIS_PASSWORD: 'hunter2' }, /^(?!.*hunter2).*REDIS_PASSWORD is already set/],
    [{ CACHEMESH_INSECURE: 'maybe' }, /CACHEMESH_INSECURE to be true or false, got 'maybe'/],
    [{ CACHEMESH_MIN_MEMBERS: 'most' }, /CACHEMESH_MIN_MEMBERS as a whole number .* got 'most'/],
    [{ CACHEMESH_MEMORY: 'much' }, /memory .* got 'much'/],
    [{ CACHEMESH_SEEDS: '10.0.0.5:7700', CACHEMESH_INSECURE: 'false' }, /CACHEMESH_SECRET_FILE.*CACHEMESH_INSECURE/]
  ] as const)('%j stops the process with one line, before the application runs', async ([env, message]) => {
    const { code, output } = await node(['-p', '"the application runs"'], env)
    expect(output).toMatch(/^cachemesh\/register: .*\n$/)
    expect(output).toMatch(message)
    expect(code).toBe(1)
  })
})

function envWith(env: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  return plainEnv(dir, { CACHEMESH_NAME: 'shop', ...env })
}

function node(args: readonly string[], env: NodeJS.ProcessEnv = {}) {
  return run(process.execPath, [...REGISTER, ...args], { cwd: ROOT, env: envWith(env) })
}

function start(program: string, env: NodeJS.ProcessEnv): ChildProcess {
  const child = fork(program, {
    cwd: ROOT,
    env: envWith(env),
    execArgv: REGISTER,
    serialization: 'advanced',
    stdio: ['ignore', 'ignore', 'pipe', 'ipc']
  })
  // Workers of node:cluster share the pipe, so it closes only when they have exited too.
  children.push({ child, closed: once(child, 'close') })
  child.stderr?.resume()
  return child
}

/** Resolves when the application runs, and so its member has joined. */
async function application(env: NodeJS.ProcessEnv = {}) {
  const child = start(join(PROGRAMS, 'redis/redis-application.js'), env)
  const asked = new AskedProcess<Commands>(child)
  await asked.ask('url')
  return Object.assign(asked, { child })
}

function clientOf(url: string): Redis {
  const client = new Redis(url, { enableReadyCheck: false, protocol: 2, retryStrategy: () => null })
  onTestFinished(() => client.disconnect())
  return client
}
