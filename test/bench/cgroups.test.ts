/** The CPU quotas of `npm run bench -- busy`. A machine has the controller in one version only, so the kernel is a fake. */
import { basename, dirname } from 'node:path'
import { describe, expect, it } from 'vitest'
import { CpuGroups, type Files, QuotaError, UNLIMITED } from './busy/cgroups.ts'

const OWN = `cachemesh-bench-${process.pid}`
const POD_PID = process.pid + 1
const V2_MOUNT = '30 23 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate'

function v1Mounts(root: string): string {
  return [
    '31 23 0:27 / /cg/unified rw - cgroup2 cgroup2 rw',
    '32 23 0:28 / /cg/cpuset rw - cgroup cgroup rw,cpuset',
    `33 23 0:29 ${root} /cg/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct`
  ].join('\n')
}

function systemError(code: string, path: string): Error {
  return Object.assign(new Error(`${code}: '${path}'`), { code })
}

/** A tree of groups that refuses what the kernel refuses. */
class FakeKernel implements Files {
  readonly texts: Map<string, string>
  readonly created = new Set<string>()
  readonly groupByPid = new Map<number, string>()
  /** Writing to a path that matches is denied. */
  denied: RegExp | undefined

  constructor(mounts: string, memberships: string, texts: Record<string, string> = {}) {
    this.texts = new Map(Object.entries({ '/proc/self/mountinfo': mounts, '/proc/self/cgroup': memberships, ...texts }))
  }

  read(path: string): string {
    const text = this.texts.get(path)
    if (text === undefined) throw systemError('ENOENT', path)
    return `${text}\n`
  }

  write(path: string, text: string): void {
    const [group, file] = [dirname(path), basename(path)]
    if (this.denied?.test(path)) throw systemError('EACCES', path)
    if (file === 'cgroup.procs') return this.#move(Number(text), group)
    if (!this.created.has(group)) throw new Error(`${path} belongs to another program`)
    if (['cpu.max', 'cpu.weight'].includes(file) && !this.#passesCpuOn(dirname(group)))
      throw systemError('ENOENT', path)
    if (file === 'cgroup.subtree_control' && this.#hasProcesses(group)) throw systemError('EBUSY', path)
    this.texts.set(path, text)
  }

  makeDirectory(path: string): void {
    if (this.denied?.test(path)) throw systemError('EACCES', path)
    this.created.add(path)
  }

  removeDirectory(path: string): void {
    if ([...this.created].some(group => dirname(group) === path)) throw systemError('ENOTEMPTY', path)
    if (this.#hasProcesses(path)) {
      // A killed process is gone a moment later.
      this.groupByPid.delete(POD_PID)
      throw systemError('EBUSY', path)
    }
    this.created.delete(path)
  }

  #move(pid: number, group: string): void {
    if (this.#passesCpuOn(group)) throw systemError('EBUSY', group)
    this.groupByPid.set(pid, group)
  }

  #passesCpuOn(group: string): boolean {
    return /\bcpu\b/.test(this.texts.get(`${group}/cgroup.subtree_control`) ?? '')
  }

  #hasProcesses(group: string): boolean {
    return [...this.groupByPid.values()].includes(group)
  }
}

function v1Kernel(mountRoot = '/'): FakeKernel {
  return new FakeKernel(v1Mounts(mountRoot), '3:cpuset:/other\n2:cpu,cpuacct:/docker/a\n0::/other')
}

function v2Kernel(): FakeKernel {
  return new FakeKernel(V2_MOUNT, '0::/user/apps/shell', {
    '/cg/cgroup.subtree_control': 'cpuset cpu memory',
    '/cg/user/cgroup.subtree_control': 'cpu memory',
    '/cg/user/apps/cgroup.subtree_control': 'cpuset memory',
    '/cg/user/apps/shell/cgroup.subtree_control': ''
  })
}

const V1 = { version: 1, file: 'cpu.cfs_quota_us', quarter: '25000', none: '-1' }
const V2 = { version: 2, file: 'cpu.max', quarter: '25000 100000', none: 'max 100000' }

describe.each([
  { name: 'v1', ...V1, boot: v1Kernel, home: '/cg/cpu,cpuacct/docker/a', parent: '/cg/cpu,cpuacct/docker/a' },
  {
    name: 'v1 in a container',
    ...V1,
    boot: () => v1Kernel('/docker/a'),
    home: '/cg/cpu,cpuacct',
    parent: '/cg/cpu,cpuacct'
  },
  { name: 'v2', ...V2, boot: v2Kernel, home: '/cg/user/apps/shell', parent: '/cg/user' }
])('with cgroup $name', ({ version, file, quarter, none, boot, home, parent }) => {
  it('a process gets a group of its own, whose quota can change', () => {
    const kernel = boot()
    const groups = CpuGroups.open(kernel)
    expect(groups.version).toBe(version)

    groups.add(POD_PID, 0.25)
    const group = `${parent}/${OWN}/2`
    expect(kernel.groupByPid.get(POD_PID)).toBe(group)
    expect(kernel.texts.get(`${group}/${file}`)).toBe(quarter)

    groups.limit(POD_PID, UNLIMITED)
    expect(kernel.texts.get(`${group}/${file}`)).toBe(none)
  })

  it('closing waits for killed processes, removes all groups, and moves this process back', () => {
    const kernel = boot()
    const groups = CpuGroups.open(kernel)
    groups.add(POD_PID, 0.25)
    groups.close()
    expect([...kernel.created]).toEqual([])
    expect([...kernel.groupByPid]).toEqual([[process.pid, home]])
  })

  it.each([/cachemesh-bench/, /cgroup\.procs/])('a denied write to %s is explained, and leaves no group', denied => {
    const kernel = boot()
    kernel.denied = denied
    const open = () => CpuGroups.open(kernel)
    expect(open).toThrow(QuotaError)
    expect(open).toThrow(/^Expected the right to set CPU quotas, but found: EACCES.*\nRun the benchmark as root/)
    expect([...kernel.created]).toEqual([])
  })
})

describe('quotas are refused', () => {
  it('in a container with cgroup v2, whose only group holds its processes', () => {
    const kernel = new FakeKernel(V2_MOUNT, '0::/', { '/cg/cgroup.subtree_control': '' })
    expect(() => CpuGroups.open(kernel)).toThrow('cpu is not in the cgroup.subtree_control of /cg,')
  })

  it('without a cgroup file system', () => {
    const kernel = new FakeKernel('22 1 8:1 / / rw - ext4 /dev/sda1 rw', '')
    expect(() => CpuGroups.open(kernel)).toThrow('no cgroup file system with the cpu controller is mounted')
  })
})
