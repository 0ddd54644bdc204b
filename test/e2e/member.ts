/**
 * The program of a member in an end-to-end test. It runs the commands that the test sends over IPC. The test is also
 * the origin: for each load, this process sends it a request.
 */
import { existsSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import {
  type CacheMode,
  createMesh,
  type Discovery,
  isMeshError,
  type Key,
  LoadError,
  local,
  type Member,
  type MemberStats,
  type Mesh,
  type MeshOptions,
  type MeshStats,
  PartialError,
  seeds,
  type Witness
} from '../../lib/index.ts'
import { serveRedis } from '../../lib/integrations/redis.ts'
import { obey, sendToParent } from './answers.ts'

/** The options of a mesh that can be sent over IPC. Without `localDir` and `seeds`, discovery has its default. */
export interface Plan extends Omit<MeshOptions, 'discovery' | 'log' | 'witness'> {
  /** The URL of a PostgreSQL database. */
  witnessUrl?: string
  localDir?: string
  seeds?: readonly string[]
  /** The option `backups` of both caches. */
  backups?: 0 | 1
}

export interface ReadPlan {
  how: 'get' | 'getOrSet' | 'getMany'
  cache?: 'products' | 'plain'
  keys: readonly Key[]
  /** The number of calls for each key, or of calls of `getMany`. All of them begin at once. */
  times: number
  /** The timeout of each call. */
  timeoutMs?: number
}

/** The number of calls with each outcome. The key is the outcome as JSON. */
export type Tally = Record<string, number>

/** One call of the loader. */
export interface Load {
  readonly pid: number
  readonly key: Key
}

export type OriginAnswer = { value: unknown } | { failure: { name: string; message: string; code: string } }

export type OriginRequest = { load: number; details: Load }
export type OriginReply = { load: number; answer: OriginAnswer }

export type Commands = typeof commands

const loads = new Map<number, (answer: OriginAnswer) => void>()
let loadsBegun = 0
let mesh: Mesh | undefined
const warnings: string[] = []
const departures: string[] = []
let backups: 0 | 1 = 1
let lateAppend: Promise<void> | undefined
/** More than a write at its own primary takes. */
const MICROTASKS_OF_A_WRITE = 1_000
let reading: { stop: boolean; done: Promise<{ reads: number; failures: string[] }> } | undefined

function currentMesh(): Mesh {
  if (mesh === undefined) throw new Error('there is no mesh in this process yet')
  return mesh
}

/** Only the few tests with a witness pay for loading its client. */
async function witnessAt(url: string): Promise<Witness> {
  const { Client } = await import('pg')
  const { postgresWitness } = await import('../../lib/integrations/postgres.ts')
  return postgresWitness({ connect: () => new Client(url) })
}

async function origin(key: Key): Promise<unknown> {
  const load = ++loadsBegun
  sendToParent({ load, details: { pid: process.pid, key } } satisfies OriginRequest)
  const answer = await new Promise<OriginAnswer>(resolve => loads.set(load, resolve))
  loads.delete(load)
  if ('value' in answer) return answer.value
  const { name, message, code } = answer.failure
  throw Object.assign(new Error(message), { name, code })
}

function products() {
  return currentMesh().cache('products', { ttl: '1h', backups, load: (key: Key) => origin(key) })
}

function plain() {
  return currentMesh().cache<unknown, Key>('plain', { ttl: '1h', backups, classes: { URL } })
}

async function append(key: Key, item: string): Promise<void> {
  await plain().update(key, now => [...((now as string[] | undefined) ?? []), item])
}

async function outcomeOf(read: Promise<unknown>): Promise<string> {
  try {
    return JSON.stringify({ value: await read })
  } catch (error) {
    if (!isMeshError(error)) throw error
    return JSON.stringify(describeError(error))
  }
}

/** The parts of an error that are the same for all callers. */
function describeError(error: Error): unknown {
  const { name } = error
  const code = isMeshError(error) ? error.code : undefined
  if (error instanceof PartialError) {
    return { name, code, errors: [...error.errors].map(([index, each]) => [index, describeError(each)]) }
  }
  if (!(error instanceof LoadError)) return { name, code, message: error.message }
  const { cause } = error
  const isError = cause instanceof Error
  return { name, code, cause: { isError, name: cause.name, message: cause.message, code: cause.code } }
}

const commands = {
  setMode: (mode: CacheMode | undefined) => products().setMode(mode),
  /** Goes on as another user of this host. Only root can do that. */
  async become(uid: number): Promise<void> {
    // The other user may not be allowed to read this file.
    await import('../../lib/adapters/libp2p/transport.ts')
    process.setgroups?.([])
    process.setgid?.(uid)
    process.setuid?.(uid)
  },
  async create({ localDir, seeds: addresses, backups: backupCount = 1, witnessUrl, ...plan }: Plan): Promise<string> {
    backups = backupCount
    const options = witnessUrl === undefined ? plan : { ...plan, witness: await witnessAt(witnessUrl) }
    const discovery: Discovery[] = []
    if (localDir !== undefined) discovery.push(local({ dir: localDir }))
    if (addresses !== undefined) discovery.push(seeds(addresses))
    mesh = await createMesh(discovery.length === 0 ? options : { ...options, discovery })
    mesh.on('warning', ({ message }) => warnings.push(message))
    mesh.on('leave', ({ weight, status }) => weight > 0 && departures.push(status))
    products()
    plain()
    return mesh.id
  },
  /** Starts a server for Redis clients. A write waits for a backup, so that a crash loses no lock. */
  async startServer(path: string): Promise<void> {
    await serveRedis(currentMesh(), { path })
  },
  async ready(members: number, timeoutMs: number): Promise<void> {
    await currentMesh().ready({ members, timeout: timeoutMs })
  },
  async members(): Promise<readonly Member[]> {
    return currentMesh().members
  },
  /** The status with which each member with keys has departed: 'left' or 'dead'. */
  async departures(): Promise<readonly string[]> {
    return departures
  },
  /** Answers first, and exits in a later turn, in which no socket is busy with an earlier message. */
  async exit(): Promise<void> {
    setTimeout(() => process.exit())
  },
  async warnings(): Promise<readonly string[]> {
    return warnings
  },
  async reports(): Promise<readonly MemberStats[]> {
    return currentMesh().allMemberStats()
  },
  async stats(): Promise<MeshStats> {
    return currentMesh().stats()
  },
  async read({ how, cache = 'products', keys, times, timeoutMs }: ReadPlan): Promise<Tally> {
    const from = cache === 'products' ? products() : plain()
    const o = { timeout: timeoutMs }
    const calls: (() => Promise<unknown>)[] =
      how === 'getMany'
        ? [() => from.getMany(keys, o)]
        : keys.map(key => () => (how === 'get' ? from.get(key, o) : from.getOrSet(key, () => origin(key), o)))
    const all = Array.from({ length: times }, () => calls).flat()
    const outcomes = all.map(call => outcomeOf(call()))
    const tally: Tally = {}
    for (const text of await Promise.all(outcomes)) tally[text] = (tally[text] ?? 0) + 1
    return tally
  },
  async set(key: Key, value: unknown, tags?: readonly string[]): Promise<void> {
    await plain().set(key, value, { tags })
  },
  async invalidateTag(tag: string): Promise<void> {
    await plain().invalidateTag(tag)
  },
  async setLink(key: Key): Promise<void> {
    await plain().set(key, { target: new URL('https://example.com/lamp') })
  },
  async setMany(entries: readonly (readonly [Key, unknown])[]): Promise<void> {
    await plain().setMany(entries)
  },
  async primaries(keys: readonly Key[]): Promise<string[]> {
    return Promise.all(keys.map(async key => (await plain().explain(key)).primary))
  },
  async delete(key: Key): Promise<void> {
    await plain().delete(key)
  },
  async clear(): Promise<void> {
    await plain().clear()
  },
  /** Reads a key, and tells whether a near copy has answered. */
  async get(key: Key): Promise<{ value: unknown; isNear: boolean }> {
    const entry = await plain().getEntry(key)
    return { value: entry?.value, isNear: entry?.from === 'near' }
  },
  async append(key: Key, item: string): Promise<void> {
    await append(key, item)
  },
  /**
   * Soon appends an item, and stops the process in the same turn, like SIGSTOP at the worst moment. No message about the
   * item has left by then.
   */
  async appendAndStop(key: Key, item: string): Promise<void> {
    setTimeout(async () => {
      lateAppend = append(key, item)
      for (let i = 0; i < MICROTASKS_OF_A_WRITE; i++) await undefined
      process.kill(process.pid, 'SIGSTOP')
    }, 10)
  },
  /** Resolves when the call of `appendAndStop` has completed. */
  async lateAppend(): Promise<void> {
    await lateAppend
  },
  /** Reads all keys again and again until `stopReading`. */
  async startReading(keys: readonly Key[]): Promise<void> {
    const state = { stop: false, done: Promise.resolve({ reads: 0, failures: [] as string[] }) }
    const round = async () => {
      const result = { reads: 0, failures: [] as string[] }
      const cache = products()
      while (!state.stop) {
        const settled = await Promise.allSettled(keys.map(key => cache.get(key)))
        for (const each of settled) {
          result.reads++
          if (each.status === 'rejected') result.failures.push(String(each.reason))
        }
        await sleep(20)
      }
      return result
    }
    state.done = round()
    reading = state
  },
  async stopReading(): Promise<{ reads: number; failures: string[] }> {
    if (reading === undefined) throw new Error('nothing is being read')
    reading.stop = true
    return reading.done
  },
  async leave(): Promise<void> {
    await currentMesh().leave({ timeout: '60s' })
  },
  /** Collects garbage. Node then complains about files that nobody has closed. */
  async collectGarbage(): Promise<void> {
    setFlagsFromString('--expose-gc')
    runInNewContext('gc')()
    await sleep(100)
  },
  /** Resolves when all values that this process has written are in their backups. */
  async waitForBackups(): Promise<void> {
    await plain().waitForBackups()
  },
  /** Blocks the event loop until this file exists. */
  async blockUntil(file: string): Promise<void> {
    while (!existsSync(file));
  },
  /**
   * Reads the keys until near copies answer, and creates the file `blocked`. Then it blocks the event loop until the file
   * `end` exists, and returns what its copies have before any message or timer has run.
   */
  async peekAfterBlock(keys: readonly Key[], blocked: string, end: string): Promise<unknown[]> {
    while (keys.some(key => plain().peek(key) === undefined)) await plain().getMany(keys)
    writeFileSync(blocked, '')
    while (!existsSync(end));
    return keys.map(key => plain().peek(key))
  },
  /** Renders pages one after the other. Each one reads ten of the keys, and then blocks for 120 to 200 ms. */
  async renderPages(pages: number, keys: readonly Key[]): Promise<void> {
    for (let page = 0; page < pages; page++) {
      const shown = Array.from({ length: 10 }, () => keys[Math.floor(Math.random() * keys.length)] as Key)
      await Promise.all(shown.map(key => products().get(key)))
      for (const untilMs = performance.now() + 120 + 80 * Math.random(); performance.now() < untilMs;);
    }
  }
}

obey(commands)
process.on('message', (message: OriginReply | object) => {
  if ('load' in message) loads.get(message.load)?.(message.answer)
})
