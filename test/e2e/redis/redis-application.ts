/** An application that knows Redis and nothing of cachemesh. `register.test.ts` starts it with `cachemesh/register`. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { Worker } from 'node:worker_threads'
import { Redis } from 'ioredis'
import { createClient } from 'redis'
import { obey } from '../answers.ts'

const url = process.env.REDIS_URL as string
const redis = new Redis(url)

/** Long enough that a server which closed at the signal would be gone. */
async function lastWrite(): Promise<void> {
  await sleep(500)
  await redis.incr('shutdowns')
}

/** The ways in which applications handle a signal. */
const HANDLERS = {
  none() {},
  'exits at once'(signal) {
    process.on(signal, () => process.exit(3))
  },
  'writes, then exits'(signal) {
    process.once(signal, () => lastWrite().then(() => process.exit(3)))
  },
  'writes, then closes its client'(signal) {
    process.on(signal, async () => {
      await lastWrite()
      await redis.quit()
      process.channel?.unref()
    })
  },
  'writes, then sends the signal again'(signal) {
    process.on(signal, async function shutDown() {
      await lastWrite()
      process.off(signal, shutDown)
      process.kill(process.pid, signal)
    })
  },
  // As the package signal-exit does.
  'acts only as the sole listener'(signal) {
    process.on(signal, function terminate() {
      if (process.listenerCount(signal) > 1) return
      process.off(signal, terminate)
      process.kill(process.pid, signal)
    })
  }
} satisfies Record<string, (signal: NodeJS.Signals) => void>

export type Handler = keyof typeof HANDLERS

/** This process is blocked meanwhile. */
function outputOfChild(script: string, env: NodeJS.ProcessEnv): string {
  const options = { env: { ...process.env, ...env }, encoding: 'utf8' } as const
  return execFileSync(process.execPath, [...process.execArgv, '-e', script], options).trim()
}

const commands = {
  url: async () => url,
  handle: async (signal: NodeJS.Signals, handler: Handler) => HANDLERS[handler](signal),
  write: (keys: string[]) => Promise.all(keys.map(key => redis.set(key, key))),
  read: (keys: string[]) => redis.mget(keys),
  async readWithNodeRedis(key: string) {
    const client = await createClient({ url }).connect()
    return await client.get(key).finally(() => client.destroy())
  },
  async urlOfThread() {
    const code = "import { parentPort } from 'node:worker_threads'; parentPort.postMessage(process.env.REDIS_URL)"
    const [inThread] = await once(new Worker(new URL(`data:text/javascript,${code}`)), 'message')
    return inThread as string
  },
  /** The child connects with a host, a port and a password, and prints the port once that server has answered. */
  async portOfChild(env: NodeJS.ProcessEnv) {
    const script = `const { REDIS_HOST: host, REDIS_PORT: port, REDIS_PASSWORD: password } = process.env
      const redis = new (require('ioredis').Redis)({ host, port, password })
      redis.ping().then(() => redis.quit()).then(() => console.log(port))`
    return outputOfChild(script, env)
  },
  /** The child prints its URL once that server has answered. */
  async urlOfChild(env: NodeJS.ProcessEnv) {
    const script = `const redis = new (require('ioredis').Redis)(process.env.REDIS_URL)
      redis.ping().then(() => redis.quit()).then(() => console.log(process.env.REDIS_URL))`
    return outputOfChild(script, env)
  }
}

export type Commands = typeof commands

obey(commands)
