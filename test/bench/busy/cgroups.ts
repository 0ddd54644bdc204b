/**
 * CPU quotas for processes, set as a container runtime sets them: with the CPU controller of cgroup v1 or v2.
 *
 *     cachemesh-bench-PID/   has a high weight, so other programs on the machine matter little
 *       1/                   this process, without a quota
 *       2/, 3/, …            one group for each process that is added
 *
 * Only the leaves hold processes, because v2 allows none in a group that passes a controller on to its children. The
 * settings of other groups are never changed.
 */
import { mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'

export const UNLIMITED = Number.POSITIVE_INFINITY

/** The default of the kernel and of Kubernetes. */
const PERIOD_US = 100_000
const REMOVAL = { tries: 100, pauseMs: 50 }
const ADVICE =
  'Run the benchmark as root on Linux, outside a container. ' +
  'With cgroup v2, a systemd user session that has the cpu controller delegated is enough.'

/** The access to `/proc` and to the cgroup file system. */
export interface Files {
  read(path: string): string
  write(path: string, text: string): void
  makeDirectory(path: string): void
  removeDirectory(path: string): void
}

const REAL_FILES: Files = {
  read: path => readFileSync(path, 'utf8'),
  write: writeFileSync,
  makeDirectory: mkdirSync,
  removeDirectory: rmdirSync
}

/** Quotas cannot be set here. The message is complete, and meant for the user. */
export class QuotaError extends Error {}

interface Hierarchy {
  readonly version: 1 | 2
  readonly mountPoint: string
  /** The directory of the group in which this process was started. */
  readonly home: string
}

export class CpuGroups {
  readonly #files: Files
  readonly #hierarchy: Hierarchy
  readonly #root: string
  /** The directories that exist, with the root first. */
  readonly #created: string[] = []
  readonly #groupByPid = new Map<number, string>()

  private constructor(files: Files) {
    this.#files = files
    this.#hierarchy = findHierarchy(files)
    this.#root = join(findParent(files, this.#hierarchy), `cachemesh-bench-${process.pid}`)
  }

  /** Moves this process into a new group, where it stays until `close`. Throws a `QuotaError` if that is not possible. */
  static open(files = REAL_FILES): CpuGroups {
    let groups: CpuGroups | undefined
    try {
      groups = new CpuGroups(files)
      groups.#createRoot()
      groups.add(process.pid, UNLIMITED)
      return groups
    } catch (error) {
      groups?.close()
      throw new QuotaError(`Expected the right to set CPU quotas, but found: ${(error as Error).message}.\n${ADVICE}`)
    }
  }

  get version(): 1 | 2 {
    return this.#hierarchy.version
  }

  /** Moves all threads of a process into a group of their own. */
  add(pid: number, cpus: number): void {
    const group = join(this.#root, `${this.#created.length}`)
    this.#create(group)
    this.#setQuota(group, cpus)
    this.#files.write(join(group, 'cgroup.procs'), `${pid}`)
    this.#groupByPid.set(pid, group)
  }

  /** Changes the quota of a process that has been added. */
  limit(pid: number, cpus: number): void {
    this.#setQuota(this.#groupByPid.get(pid) as string, cpus)
  }

  /** Removes all groups. The other processes must have been killed. It is synchronous, so an exit handler can call it. */
  close(): void {
    if (this.#groupByPid.has(process.pid))
      this.#files.write(join(this.#hierarchy.home, 'cgroup.procs'), `${process.pid}`)
    // A killed process needs CPU time to exit.
    for (const group of this.#groupByPid.values()) this.#setQuota(group, UNLIMITED)
    this.#groupByPid.clear()
    for (const group of this.#created.splice(0).reverse()) this.#removeWhenEmpty(group)
  }

  /** In both versions, the weight is about 50 times the default. */
  #createRoot(): void {
    this.#create(this.#root)
    if (this.version === 1) {
      this.#files.write(join(this.#root, 'cpu.shares'), '50000')
    } else {
      this.#files.write(join(this.#root, 'cpu.weight'), '5000')
      this.#files.write(join(this.#root, 'cgroup.subtree_control'), '+cpu')
    }
  }

  #create(group: string): void {
    this.#files.makeDirectory(group)
    this.#created.push(group)
  }

  #setQuota(group: string, cpus: number): void {
    const quotaUs = cpus === UNLIMITED ? undefined : Math.round(cpus * PERIOD_US)
    if (this.version === 1) this.#files.write(join(group, 'cpu.cfs_quota_us'), `${quotaUs ?? -1}`)
    else this.#files.write(join(group, 'cpu.max'), `${quotaUs ?? 'max'} ${PERIOD_US}`)
  }

  #removeWhenEmpty(group: string): void {
    for (let tries = 1; ; tries++) {
      try {
        this.#files.removeDirectory(group)
        return
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'EBUSY' || tries === REMOVAL.tries) throw error
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, REMOVAL.pauseMs)
      }
    }
  }
}

/** A machine may mount both versions. If v1 has the CPU controller, v2 does not. */
function findHierarchy(files: Files): Hierarchy {
  const mounts = files.read('/proc/self/mountinfo').trim().split('\n').map(parseMount)
  const v1 = mounts.find(({ type, options }) => type === 'cgroup' && options.includes('cpu'))
  const mount = v1 ?? mounts.find(({ type }) => type === 'cgroup2')
  if (mount === undefined) throw new Error('no cgroup file system with the cpu controller is mounted')

  const ownLine = v1 === undefined ? /^0::(.*)$/m : /^\d+:(?:\w+,)*cpu(?:,\w+)*:(.*)$/m
  const [, ownPath = '/'] = ownLine.exec(files.read('/proc/self/cgroup')) ?? []
  // A container may have only its own part of the hierarchy mounted.
  const home = join(mount.point, relative(mount.root, ownPath))
  return { version: v1 === undefined ? 2 : 1, mountPoint: mount.point, home }
}

/** See proc_pid_mountinfo(5). */
function parseMount(line: string) {
  const [ofMount = '', ofFileSystem = ''] = line.split(' - ')
  const [, , , root = '', point = ''] = ofMount.split(' ')
  const [type, , options = ''] = ofFileSystem.split(' ')
  return { root, point, type, options: options.split(',') }
}

/**
 * The group below which new ones can have a quota. In v2, the home of this process cannot pass the controller on,
 * unless it is the root of the machine. So this looks for the nearest group that already does.
 */
function findParent(files: Files, { version, mountPoint, home }: Hierarchy): string {
  if (version === 1) return home
  for (let group = home; group.startsWith(mountPoint); group = dirname(group)) {
    const controllers = files.read(join(group, 'cgroup.subtree_control')).trim().split(' ')
    if (controllers.includes('cpu')) return group
  }
  throw new Error(`cpu is not in the cgroup.subtree_control of ${home}, nor of a group above it`)
}
