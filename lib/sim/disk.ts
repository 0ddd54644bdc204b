/**
 * The disk of a simulated machine. Frames survive the exit of their process. A power loss drops some or all frames
 * since the last sync, from the end. The disk can be made small or slow. It fails if earlier files are still open,
 * because Node terminates a process that forgets to close a file.
 *
 * The processes of a machine share its disk. Each has a folder, and takes over the latest one left by an exited
 * process.
 */
import { type Disk, FilesTaken } from '../base/ports/disk.ts'
import type { Random } from '../base/ports/runtime.ts'
import type { Process, World } from './world.ts'

interface File {
  frames: Uint8Array[]
  syncedFrames: number
}

interface Folder {
  readonly name: string
  /** Undefined once it has closed its files. */
  owner: Process | undefined
  files: readonly File[]
  writtenMs: number
}

const READ_MS_MAX = 30
const WRITE_MS_MAX = 2
const SYNC_MS_MAX = 20

export class SimDisk {
  /** The capacity for all files. */
  bytesMax = Number.POSITIVE_INFINITY
  /** The latency that is added to each call. */
  delayMs = 0
  #folders = new Set<Folder>()
  #processCount = 0
  readonly #world: World
  readonly #random: Random

  constructor(world: World, random: Random) {
    this.#world = world
    this.#random = random
  }

  /** The folders that exited processes have left. */
  get orphanedCount(): number {
    return this.#orphaned.length
  }

  losePower(): void {
    for (const file of this.#files) {
      const unsynced = file.frames.length - file.syncedFrames
      file.frames = file.frames.slice(0, file.syncedFrames + this.#random.integer(unsynced + 1))
    }
  }

  /** Simulates an operator who removes all files, including those of running processes. */
  removeFiles(): void {
    for (const folder of this.#folders) folder.files = []
  }

  /** Simulates an operator who copies the files of another machine to this one. */
  copyFrom(other: SimDisk): void {
    this.#folders = new Set([...other.#folders].map(folder => structuredClone({ ...folder, owner: undefined })))
  }

  /** The disk as this process sees it. */
  usedBy(process: Process): Disk {
    const folder: Folder = { name: `${process.name}.${++this.#processCount}`, owner: process, files: [], writtenMs: 0 }
    let own: File = { frames: [], syncedFrames: 0 }
    let isReading = false
    const frames = async function* (files: readonly File[]): AsyncIterable<Uint8Array> {
      isReading = true
      try {
        for (const file of files)
          for (const frame of file.frames) {
            await after(READ_MS_MAX, () => {})
            const lent = new Uint8Array(frame)
            yield lent
            lent.fill(0)
          }
      } finally {
        isReading = false
      }
    }
    const after = (ms: number, act: () => void): Promise<void> =>
      new Promise((resolve, reject) => {
        this.#world.after(this.delayMs + this.#random.float() * ms, process, () => {
          try {
            act()
            folder.writtenMs = this.#world.nowMs
            resolve()
          } catch (error) {
            reject(error)
          }
        })
      })
    return {
      folder: 'the simulated disk',
      freeBytes: async () => this.#freeBytes,
      open: async () => {
        await after(WRITE_MS_MAX, () => this.#takeOver(folder))
        const left = folder.files
        return left.length === 0 ? undefined : { all: frames(left), latest: frames(left.slice(-1)) }
      },
      begin: () =>
        after(WRITE_MS_MAX, () => {
          if (isReading) throw new Error('the files before are still open')
          own = { frames: [], syncedFrames: 0 }
          folder.files = [...folder.files, own]
          this.#folders.add(folder)
        }),
      append: frame =>
        after(WRITE_MS_MAX, () => {
          if (frame.length > this.#freeBytes) throw new Error('no space left on device')
          own.frames.push(frame.slice())
        }),
      sync: () =>
        after(SYNC_MS_MAX, () => {
          if (!folder.files.includes(own)) throw new FilesTaken('the files are gone')
          for (const file of folder.files) file.syncedFrames = file.frames.length
        }),
      dropOlder: () =>
        after(WRITE_MS_MAX, () => {
          folder.files = folder.files.slice(-1)
        }),
      discard: () =>
        after(WRITE_MS_MAX, () => {
          folder.files = []
        }),
      close: async () => {
        folder.owner = undefined
      },
      listOrphaned: async () => this.#orphaned.map(({ name }) => name),
      dropOrphaned: async names => {
        for (const orphaned of this.#orphaned) if (names.includes(orphaned.name)) this.#folders.delete(orphaned)
      }
    }
  }

  #takeOver(own: Folder): void {
    const [latest] = this.#orphaned.sort((a, b) => b.writtenMs - a.writtenMs)
    if (latest === undefined) return
    own.files = latest.files
    this.#folders.delete(latest)
    this.#folders.add(own)
  }

  get #orphaned(): Folder[] {
    return [...this.#folders].filter(({ owner }) => !owner?.alive)
  }

  get #files(): File[] {
    return [...this.#folders].flatMap(({ files }) => files)
  }

  get #freeBytes(): number {
    if (this.bytesMax === Number.POSITIVE_INFINITY) return this.bytesMax
    const frames = this.#files.flatMap(file => file.frames)
    return this.bytesMax - frames.reduce((sum, { length }) => sum + length, 0)
  }
}
