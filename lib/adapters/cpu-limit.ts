/**
 * Reads the CPU limit of this process from its cgroup, which is where Docker, Kubernetes and systemd set it.
 * `os.availableParallelism()` reads it too, but rounds it to whole cores, and most limits are below one.
 */
import { readFileSync } from 'node:fs'
import { posix } from 'node:path'

const MOUNT_POINT = '/sys/fs/cgroup'
/** The lines of `/proc/self/cgroup` that name the group: that of the controller `cpu` in v1, and the only one in v2. */
const V1_GROUP = /^\d+:(?:\w+,)*cpu(?:,\w+)*:(\/.*)$/m
const V2_GROUP = /^0::(\/.*)$/m

/** Returns the text of a file, or an empty string. */
type ReadText = (path: string) => string

/** The number of cores that this process may use. Infinity if it has no limit, or none that it can see. */
export function readCpuLimit(read: ReadText = readIfPossible): number {
  const groups = read('/proc/self/cgroup')
  const v1Group = V1_GROUP.exec(groups)?.[1]
  const group = v1Group ?? V2_GROUP.exec(groups)?.[1]
  if (group === undefined) return Number.POSITIVE_INFINITY
  const limitOf = v1Group === undefined ? v2LimitOf : v1LimitOf
  return Math.min(...withAncestors(group).map(each => limitOf(each, read)))
}

/**
 * The limit of any ancestor applies too, such as that of a pod. And a container may see its own group at the root of the
 * mount, although `/proc` names its path on the host.
 */
function withAncestors(group: string): string[] {
  return group === '/' ? [group] : [group, ...withAncestors(posix.dirname(group))]
}

function v1LimitOf(group: string, read: ReadText): number {
  const readOwn = (file: string): string => read(posix.join(MOUNT_POINT, 'cpu', group, file))
  return coresOf(readOwn('cpu.cfs_quota_us'), readOwn('cpu.cfs_period_us'))
}

function v2LimitOf(group: string, read: ReadText): number {
  const [quotaUs, periodUs] = read(posix.join(MOUNT_POINT, group, 'cpu.max')).split(' ')
  return coresOf(quotaUs, periodUs)
}

/** Without a limit, the quota is `-1` in v1 and `max` in v2. */
function coresOf(quotaUs: string | undefined, periodUs: string | undefined): number {
  const cores = Number(quotaUs) / Number(periodUs)
  return cores > 0 ? cores : Number.POSITIVE_INFINITY
}

function readIfPossible(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    // Other systems have no cgroups, a group may lack the controller, and the permission model may deny the read.
    return ''
  }
}
