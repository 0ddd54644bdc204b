/**
 * Implements the `Disk` port: keeps the log files of this process, and takes over those of a process that has exited.
 *
 *     FOLDER/MESH/OWNER/00000001.log …
 *
 * OWNER identifies the machine and the process. A starting process claims the folder of an exited one by renaming it,
 * which only one process can do. All processes of a host can therefore share a FOLDER, and even in a copied FOLDER no
 * two members use the same files.
 *
 * An owner has exited if it has left the file `COMPLETE`, or if no process has its pid. Pids are reused, so on Linux
 * the start time must match too. The pids of other containers cannot be checked, so there the age of the files decides:
 * a running process writes every second. After a longer silence, the age also decides within this container. A process
 * that was only paused then loses its files, and starts new ones.
 *
 * All folders must belong to this user or root, because another user could plant values in a folder of their own.
 */
import { readFileSync } from 'node:fs'
import { lstat, open, readdir, readFile, rename, rm, stat, statfs, utimes, writeFile } from 'node:fs/promises'
import { hostname, uptime } from 'node:os'
import { basename, dirname, join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { DamagedFile, type Disk, FilesTaken, type LeftFrames } from '../../base/ports/disk.ts'
import { isRunning, pidNamespace } from '../environment.ts'
import { makeFolder } from '../make-folder.ts'
import { FrameFile, framesOf, isFrameFile, syncHandle } from './frame-file.ts'

/** A process in another container counts as exited after this time without a write. */
const SILENT_MS = 3_000
/** The same for a process in this container whose pid is still in use. It may only be frozen, or busy starting. */
const FROZEN_MS = 60_000
const LOOK_EVERY_MS = 250
const SET_ASIDE = 'set-aside'
/** How long files that were set aside are kept for inspection. */
const SET_ASIDE_MS = 24 * 3_600_000
/** The file that marks a clean exit. It holds the total size of the logs, so that a later truncation is detected. */
const COMPLETE = 'complete'
/**
 * While a process reads files that it has taken over, it touches their folder, so that other containers see it in use.
 */
const TOUCH_EVERY_MS = 1_000
const FILE_MODE = 0o600

export function nodeDisk(folder: string, mesh: string, pid = process.pid): Disk {
  // The application may change its working directory. A name like '..' must not lead out of the folder.
  return new NodeDisk(resolve(folder, `mesh-${encodeURIComponent(mesh)}`), pid)
}

/** The folder of another process. */
interface Left {
  readonly name: string
  /** The time since the last write. */
  readonly silentMs: number
  readonly isComplete: boolean
  /** The size of the files when their process exited, or 0 if it did not exit cleanly. */
  readonly writtenBytes: number
}

class NodeDisk implements Disk {
  readonly folder: string
  readonly #own: string
  #file: FrameFile | undefined
  #number = 0
  /**
   * The files of this process, oldest first. Kept in memory, because listing them needs a file descriptor, and none may
   * be free.
   */
  #paths: string[] = []

  constructor(folder: string, pid: number) {
    this.folder = folder
    this.#own = join(folder, `${PLACE}.${pid}.${startOf(pid) ?? ''}-${Math.random().toString(36).slice(2)}`)
  }

  async open(waitMs: number): Promise<LeftFrames | undefined> {
    await this.#makeFolder()
    for (const beganMs = performance.now(); ; await sleep(LOOK_EVERY_MS)) {
      const waitedMs = performance.now() - beganMs
      const left = await this.#left()
      for (const one of left) {
        const isFree = hasEnded(one)
        if (isFree && (await this.#takeOver(one))) return this.#frames(one)
        // Its owner may just have been killed, so wait. Older folders may be left from a deploy, and would restore old
        // values.
        if (!isFree && waitedMs < waitMs && isSilentElsewhere(one, waitedMs)) break
      }
      const isUnclear = left.some(({ name }) => placeOf(name) !== PLACE)
      if (!isUnclear || waitedMs >= waitMs) return undefined
    }
  }

  async freeBytes(): Promise<number> {
    await this.#makeFolder()
    const { bavail, bsize } = await statfs(this.folder)
    return bavail * bsize
  }

  async begin(): Promise<void> {
    await this.#file?.sync()
    await this.#file?.close()
    await this.#makeFolder()
    await makeFolder(this.#own)
    const path = join(this.#own, `${String(++this.#number).padStart(8, '0')}.log`)
    this.#paths.push(path)
    this.#file = await FrameFile.create(path)
    await syncFolder(this.#own)
  }

  append(frame: Uint8Array): Promise<void> {
    return this.#begun.append(frame)
  }

  async sync(): Promise<void> {
    await this.#begun.sync()
    await stat(this.#own).catch(() => {
      throw new FilesTaken(`${this.#own} is gone`)
    })
  }

  async dropOlder(): Promise<void> {
    for (const path of this.#paths.slice(0, -1)) await rm(path, { force: true })
    this.#paths = this.#paths.slice(-1)
  }

  async discard({ setAside } = { setAside: false }): Promise<void> {
    const file = this.#file
    this.#file = undefined
    const paths = this.#paths.splice(0)
    // A full disk may report a failed write only on close. The file is being discarded anyway.
    await file?.close().catch(() => {})
    if (setAside) return rename(this.#own, `${this.#own}.${SET_ASIDE}`)
    for (const path of paths) await rm(path, { recursive: true, force: true })
    const unlisted = await this.#logs().catch((error: NodeJS.ErrnoException) => {
      if (error.code === 'ENOENT') return []
      throw error
    })
    // The empty folder stays. Otherwise the next process would take older files, which a deploy has left.
    for (const path of unlisted) await rm(path, { recursive: true, force: true })
  }

  async close(): Promise<void> {
    await this.#begun.sync()
    await this.#begun.close()
    this.#file = undefined
    await writeFile(join(this.#own, COMPLETE), String(await bytesOf(this.#paths)), { mode: FILE_MODE })
  }

  async listOrphaned(): Promise<string[]> {
    const names = (await this.#left()).filter(hasEnded).map(({ name }) => name)
    return names.filter(name => name !== basename(this.#own))
  }

  async dropOrphaned(names: readonly string[]): Promise<void> {
    for (const { name, silentMs } of await this.#left()) {
      const path = join(this.folder, name)
      if (names.includes(name)) await removeAsWhole(path)
      else if (name.endsWith(SET_ASIDE) && silentMs > SET_ASIDE_MS) await rm(path, { recursive: true, force: true })
    }
  }

  get #begun(): FrameFile {
    if (this.#file === undefined) throw new Error('no file has been begun')
    return this.#file
  }

  async #makeFolder(): Promise<void> {
    const parent = dirname(this.folder)
    await makeFolder(parent)
    // The owner of the parent could restore an old folder. Root is exempt: in containers it often uses another user's
    // folder.
    if (process.getuid?.() !== 0) await checkOwner(parent)
    await makeFolder(this.folder)
    await checkOwner(this.folder)
  }

  /** The folders of other processes, the one with the latest file first. */
  async #left(): Promise<Left[]> {
    // Check again, because the owner of the parent may have replaced the folder with a link since the start.
    await checkOwner(this.folder)
    const names = (await readdir(this.folder)).filter(name => OWNER.test(name))
    const left = await Promise.all(names.map(name => lookAt(this.folder, name)))
    return left.filter(one => one !== undefined).sort((a, b) => a.silentMs - b.silentMs)
  }

  /** False if another process was faster. */
  async #takeOver({ name }: Left): Promise<boolean> {
    try {
      // Processes of other containers must see at once that somebody uses these files.
      await this.#touch(join(this.folder, name))
      await rm(join(this.folder, name, COMPLETE), { force: true })
      await rename(join(this.folder, name), this.#own)
      return true
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') return false
      throw error
    }
  }

  #touch(path = this.#own): Promise<void> {
    const now = new Date()
    return utimes(path, now, now)
  }

  async #frames({ writtenBytes }: Left): Promise<LeftFrames | undefined> {
    const paths = await this.#logs()
    this.#paths = [...paths]
    if (paths.length === 0) return undefined
    this.#number = Number(/(\d+)\.log$/.exec(paths.at(-1) as string)?.[1])
    return { all: this.#framesOf(paths, writtenBytes), latest: this.#framesOf(paths.slice(-1)) }
  }

  async *#framesOf(paths: readonly string[], writtenBytes = 0): AsyncIterable<Uint8Array> {
    const areKnown = await Promise.all(paths.map(isFrameFile))
    if (areKnown.includes(false)) throw new DamagedFile('another program or release has written them')
    const bytes = await bytesOf(paths)
    if (bytes < writtenBytes) throw new DamagedFile(`only ${bytes} of their ${writtenBytes} bytes are left`)
    let touchedMs = performance.now()
    for (const path of paths)
      for await (const frame of framesOf(path)) {
        yield frame
        if (performance.now() - touchedMs < TOUCH_EVERY_MS) continue
        touchedMs = performance.now()
        await this.#touch()
      }
  }

  /** The oldest first. */
  async #logs(): Promise<string[]> {
    const names = await readdir(this.#own)
    return names
      .filter(name => /^\d+\.log$/.test(name))
      .sort()
      .map(name => join(this.#own, name))
  }
}

/** PLACE.pid.start-random, and perhaps SET_ASIDE. */
const OWNER = /^(.+)\.(\d+)\.(?:(\d+)?-)?[0-9a-z]+(\.set-aside)?$/
/** The host and the pid namespace, within which pids are unique. */
const PLACE = encodeURIComponent(`${hostname()}.${pidNamespace()}`)

function placeOf(name: string): string | undefined {
  return OWNER.exec(name)?.[1]
}

/** True if the folder belongs to a process in another container that has written nothing for `ms`. */
function isSilentElsewhere({ name, silentMs }: Left, ms: number): boolean {
  return placeOf(name) !== PLACE && !name.endsWith(SET_ASIDE) && silentMs > ms
}

function hasEnded({ name, silentMs, isComplete }: Left): boolean {
  if (name.endsWith(SET_ASIDE)) return false
  // After a reboot, the pid may belong to another program.
  if (isComplete || silentMs > Math.min(FROZEN_MS, uptime() * 1_000)) return true
  if (placeOf(name) !== PLACE) return silentMs > SILENT_MS
  const [, , id, start] = OWNER.exec(name) ?? []
  const pid = Number(id)
  if (start !== undefined && start !== (startOf(pid) ?? start)) return true
  // A restarted container reuses pids, so this pid may be a predecessor's. It may also be another thread of this
  // process.
  return pid === process.pid ? silentMs > process.uptime() * 1_000 : !isRunning(pid)
}

/**
 * The start time of a process or thread, in ticks since boot. Undefined if it is not available. For a zombie it is
 * `'ended'`, which matches no start time.
 */
function startOf(pid: number): string | undefined {
  try {
    // The start time is the 20th field after the name, which may contain any characters.
    const [, state, start] = /^.*\) (\S)(?: \S+){18} (\d+)/s.exec(readFileSync(`/proc/${pid}/stat`, 'latin1')) ?? []
    // A killed process keeps its pid until its parent reaps it, and in a container that may never happen.
    return state === 'Z' ? 'ended' : start
  } catch {
    // The process has exited, or the system is not Linux.
    return undefined
  }
}

/** Undefined if another process has just taken it over, or another user has put it there. */
async function lookAt(folder: string, name: string): Promise<Left | undefined> {
  try {
    const path = join(folder, name)
    await checkOwner(path)
    const files = await readdir(path)
    const times = await Promise.all(['.', ...files].map(async file => (await stat(join(path, file))).mtimeMs))
    const isComplete = files.includes(COMPLETE)
    const writtenBytes = isComplete ? Number(await readFile(join(path, COMPLETE), 'latin1')) : 0
    return { name, silentMs: Date.now() - Math.max(...times), isComplete, writtenBytes }
  } catch {
    return undefined
  }
}

/** The folder is renamed first. Otherwise a starting process could take half of its files. */
async function removeAsWhole(path: string): Promise<void> {
  const aside = `${path}.${SET_ASIDE}`
  await rename(path, aside).catch((error: NodeJS.ErrnoException) => {
    // Another process has just taken it over, or removed it.
    if (error.code !== 'ENOENT') throw error
  })
  await rm(aside, { recursive: true, force: true })
}

async function bytesOf(paths: readonly string[]): Promise<number> {
  const files = await Promise.all(paths.map(path => stat(path)))
  return files.reduce((sum, { size }) => sum + size, 0)
}

/** Root may own the folder, as in most volumes of containers. A link must belong to this user too, and not only its target. */
async function checkOwner(path: string): Promise<void> {
  const own = process.getuid?.()
  const owners = [await lstat(path), await stat(path)].map(({ uid }) => uid)
  if (own !== undefined && owners.some(uid => uid !== own && uid !== 0))
    throw new Error(
      `${path} belongs to another user, who could change the values there (remove it, or name another folder)`
    )
}

/** Syncs the directory entries, without which a power loss could lose a whole new file. */
async function syncFolder(path: string): Promise<void> {
  if (process.platform === 'win32') return
  const handle = await open(path)
  try {
    await syncHandle(handle, 'sync')
  } finally {
    await handle.close()
  }
}
