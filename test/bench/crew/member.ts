/**
 * The program of a member in a mesh with backups. It runs the commands of its parent, for example reads at a fixed rate.
 * It also reports each call of the origin to its parent.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { type Cache, createMesh, type LoadingCache, local, type Mesh, PartialError } from '../../../lib/index.ts'
import { obey, sendToParent } from '../../e2e/answers.ts'
import { type Calls, Load, machineMs } from '../load.ts'

export interface CrewPlan {
  readonly name: string
  readonly dir: string
  readonly backups: number
  readonly valueBytes: number
  readonly zone?: string
  /** The folder from which the values come back. */
  readonly persist?: string
  readonly listen?: string
  /** Required if `listen` is not a loopback address. */
  readonly secret?: string
}

/** The view of a member, and the part of its `stats()` that concerns backups. */
export interface MemberState {
  /** The sorted ids of the members in its view. */
  readonly members: readonly string[]
  readonly syncing: number
  readonly withoutBackup: number
  readonly records: number
}

/** The result of reading many keys. Keys with the right value are only counted. */
export interface Found {
  readonly read: number
  readonly wrong: readonly string[]
  readonly failed: readonly string[]
}

/** The result of the first calls in a new process. */
export interface JoinResult {
  /** The number of members in its view when `ready` resolved. */
  readonly members: number
  readonly found: Found
}

/** A message to the parent: the keys for which this process has begun to call the origin. */
export type OriginCalls = { readonly originCalls: readonly string[] }

export type CrewCommands = typeof commands

interface Thing {
  readonly key: string
  readonly number: number
  readonly filler: string
}

const ORIGIN_MS = 5
const KEYS_AT_ONCE = 100
const CALLERS = 64

let mesh: Mesh | undefined
let things: LoadingCache<Thing> | undefined
/** Carts have no origin, so a lost cart stays lost. */
let carts: Cache<readonly string[]> | undefined
let plan: CrewPlan | undefined
let reading: Load | undefined
const warnings: string[] = []
let coldReads = 0
let unreportedKeys: string[] = []

function required<T>(part: T | undefined): T {
  if (part === undefined) throw new Error('another command must run before this one')
  return part
}

async function origin(key: string): Promise<Thing> {
  // One message for each turn. A message for each key would slow down the reads that are measured.
  if (unreportedKeys.length === 0) setImmediate(reportCalls)
  unreportedKeys.push(key)
  await sleep(ORIGIN_MS)
  return thing(key, 0)
}

function reportCalls(): void {
  sendToParent({ originCalls: unreportedKeys } satisfies OriginCalls)
  unreportedKeys = []
}

function thing(key: string, number: number): Thing {
  return { key, number, filler: 'x'.repeat(required(plan).valueBytes) }
}

async function readAndCheck(key: string): Promise<void> {
  const value = await required(things).get(key)
  if (value?.key !== key) throw new Error(`got ${JSON.stringify(value)?.slice(0, 100)}`)
}

/** Adds the first error of a `PartialError` to its message. */
function withFirstError(error: unknown): Error {
  if (!(error instanceof PartialError)) return error as Error
  return new Error(`${error.message} The first of them: ${String([...error.errors.values()][0])}`)
}

const commands = {
  async create(newPlan: CrewPlan): Promise<string> {
    plan = newPlan
    const { dir, backups, valueBytes, ...options } = newPlan
    mesh = await createMesh({ ...options, discovery: [local({ dir })] })
    mesh.on('warning', ({ code, message }) => warnings.push(`${machineMs().toFixed(0)} ${code} ${message}`))
    // A near copy would hide that the primary and its backups have lost a value.
    things = mesh.cache('things', { ttl: '1h', near: false, backups, loadConcurrency: 500, load: origin })
    carts = mesh.cache('carts', { ttl: '1d', near: false, backups })
    return mesh.id
  },
  /** Joins as the deploy guide says. Then it adds `item` to an existing cart, and reads `keys`, which have a value. */
  async join(newPlan: CrewPlan, cart: string, item: string, keys: readonly string[]): Promise<JoinResult> {
    await commands.create(newPlan)
    await required(mesh).ready({ warm: 0.9, timeout: '15s' })
    const members = required(mesh).members.length
    await required(carts).update(cart, (now = []) => [...now, item])
    return { members, found: await commands.find(keys) }
  },
  async fillCarts(names: readonly string[], items: readonly string[]): Promise<void> {
    await required(carts).setMany(names.map(name => [name, items] as const))
  },
  async carts(names: readonly string[]): Promise<readonly (readonly string[] | undefined)[]> {
    return required(carts).getMany(names)
  },
  /** Blocks the event loop of this process. */
  async block(ms: number): Promise<void> {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
  },
  async ready(members: number, warm?: number): Promise<void> {
    await required(mesh).ready({ members, ...(warm === undefined ? {} : { warm }), timeout: '25s' } as object)
  },
  async state(): Promise<MemberState> {
    const { partitionsSyncing, partitionsWithoutBackup, records } = required(mesh).stats()
    return {
      members: required(mesh)
        .members.map(member => member.id)
        .sort(),
      syncing: partitionsSyncing,
      withoutBackup: partitionsWithoutBackup,
      records
    }
  },
  async warnings(): Promise<readonly string[]> {
    return warnings
  },
  /** Stores these keys in the mesh, by loads or by writes. */
  async fill(keys: readonly string[], how: 'load' | 'set'): Promise<void> {
    for (let i = 0; i < keys.length; i += KEYS_AT_ONCE) {
      const some = keys.slice(i, i + KEYS_AT_ONCE)
      const once = (): Promise<unknown> =>
        how === 'load'
          ? required(things).getMany(some)
          : required(things).setMany(some.map(key => [key, thing(key, 0)] as const))
      // Nothing is measured yet. So a second try is allowed, because the machine may be busy.
      await once()
        .catch(once)
        .catch(error => Promise.reject(withFirstError(error)))
    }
  },
  /** Reads each key once. */
  async find(keys: readonly string[]): Promise<Found> {
    const wrong: string[] = []
    const failed: string[] = []
    for (let i = 0; i < keys.length; i += KEYS_AT_ONCE) {
      const some = keys.slice(i, i + KEYS_AT_ONCE)
      try {
        const found = await required(things).getMany(some)
        wrong.push(...some.filter((key, k) => found[k]?.key !== key))
      } catch (error) {
        failed.push(`${some[0]}…: ${withFirstError(error).message}`)
      }
    }
    return { read: keys.length, wrong, failed }
  },
  /** Reads only new keys, so that each read needs a load. */
  async startReadingCold(perSecond: number): Promise<void> {
    reading = new Load(perSecond, () => {
      const key = `cold ${process.pid} ${coldReads++}`
      return { key, done: readAndCheck(key) }
    })
  },
  async stopReading(): Promise<Calls> {
    const calls = await required(reading).stop()
    reading = undefined
    return calls
  },
  /** Makes so many calls, by many callers at once. Returns the times of the reads, in milliseconds. */
  async hurry(keys: readonly string[], calls: number, readShare: number): Promise<readonly number[]> {
    const times: number[] = []
    let begun = 0
    const caller = async (): Promise<void> => {
      while (begun++ < calls) {
        const key = keys[begun % keys.length] as string
        const beganMs = performance.now()
        if (Math.random() >= readShare) await required(things).set(key, thing(key, begun))
        else {
          await readAndCheck(key)
          times.push(performance.now() - beganMs)
        }
      }
    }
    await Promise.all(Array.from({ length: CALLERS }, caller))
    return times
  },
  async cpuMs(): Promise<number> {
    const { user, system } = process.cpuUsage()
    return (user + system) / 1_000
  },
  async leave(deadlineMs: number): Promise<void> {
    await required(mesh).leave({ timeout: deadlineMs })
  }
}

obey(commands)
