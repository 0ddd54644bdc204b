/** A process of `npm run bench -- repair`. It holds a share of the values, and calls the mesh at a fixed rate. */
import { randomBytes, randomInt } from 'node:crypto'
import { createMesh, type LeaveResult, type MeshStats } from 'cachemesh'
import { obey, sendToParent } from '../e2e/answers.ts'
import { type Calls, Load } from './load.ts'

export interface MemberPlan {
  readonly pageCount: number
  readonly pageBytes: number
  readonly memoryBytes: number
  readonly thread: boolean
  readonly persist: string | undefined
}

export interface Traffic {
  readonly gets: Calls
  readonly sets: Calls
  /** The keys of the writes that have resolved. */
  readonly confirmed: readonly string[]
}

export type Commands = typeof commands

const BATCH_KEYS = 500
const CALLS_PER_SECOND = 500

const { pageCount, pageBytes, memoryBytes, thread, persist } = JSON.parse(process.argv[2] as string) as MemberPlan
const mesh = await createMesh({ name: 'repair', memory: memoryBytes, thread, persist, log: false })
// A loader or a near copy would hide that the mesh has lost a value.
const pages = mesh.cache<Buffer>('pages', { ttl: '1d', near: false })
const carts = mesh.cache<string>('carts', { ttl: '1d', near: false })
let cartCount = 0
let stopTraffic: (() => Promise<Traffic>) | undefined

function* batchesOf<T>(items: readonly T[]): Generator<T[]> {
  for (let from = 0; from < items.length; from += BATCH_KEYS) yield items.slice(from, from + BATCH_KEYS)
}

function* pageBatches(): Generator<string[]> {
  for (let from = 0; from < pageCount; from += BATCH_KEYS)
    yield Array.from({ length: Math.min(BATCH_KEYS, pageCount - from) }, (_, i) => `page:${from + i}`)
}

async function readPage(key: string): Promise<void> {
  if ((await pages.get(key)) === undefined) throw new Error('found no value')
}

async function countMissing(cache: typeof pages | typeof carts, batches: Iterable<string[]>): Promise<number> {
  let missing = 0
  for (const keys of batches) missing += (await cache.hasMany(keys)).filter(exists => !exists).length
  return missing
}

const commands = {
  async ready(): Promise<void> {
    await mesh.ready({ warm: 1, timeout: '4m' })
  },

  async fill(): Promise<void> {
    const page = randomBytes(pageBytes)
    const batches = pageBatches()
    const write = async (): Promise<void> => {
      for (const keys of batches) await pages.setMany(keys.map(key => [key, page]))
    }
    await Promise.all([write(), write(), write()])
  },

  /** Whether the mesh consists of so many processes, and each value has its primary and, if possible, its backup. */
  async isSettled(processes: number): Promise<boolean> {
    const members = thread ? 2 * processes : processes
    const isBackedUp = (stats: MeshStats): boolean => processes === 1 || stats.partitionsWithoutBackup === 0
    const reports = await mesh.allMemberStats()
    return (
      reports.length === members &&
      reports.every(({ stats }) => stats.members === members && stats.partitionsSyncing === 0 && isBackedUp(stats))
    )
  },

  /** Reads random pages, and writes each cart once, so that no later write can hide the loss of an earlier one. */
  async startTraffic(): Promise<void> {
    const confirmed: string[] = []
    const gets = new Load(CALLS_PER_SECOND, () => {
      const key = `page:${randomInt(pageCount)}`
      return { key, done: readPage(key) }
    })
    const sets = new Load(CALLS_PER_SECOND, () => {
      const key = `${mesh.id}:${cartCount++}`
      return { key, done: carts.set(key, 'lamp').then(() => confirmed.push(key)) }
    })
    stopTraffic = async () => {
      const [getCalls, setCalls] = await Promise.all([gets.stop(), sets.stop()])
      return { gets: getCalls, sets: setCalls, confirmed }
    }
  },

  async stopTraffic(): Promise<Traffic> {
    if (stopTraffic === undefined) throw new Error('expected startTraffic before stopTraffic')
    return stopTraffic()
  },

  missingPages: (): Promise<number> => countMissing(pages, pageBatches()),
  missingCarts: (keys: readonly string[]): Promise<number> => countMissing(carts, batchesOf(keys)),
  leave: (deadlineMs: number): Promise<LeaveResult> => mesh.leave({ timeout: deadlineMs }),
  peakRssBytes: async (): Promise<number> => process.resourceUsage().maxRSS * 1024
}

obey(commands)
sendToParent({ started: true })
