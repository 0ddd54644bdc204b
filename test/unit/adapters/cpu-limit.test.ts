import { expect, it } from 'vitest'
import { readCpuLimit } from '../../../lib/adapters/cpu-limit.ts'

const NONE = Number.POSITIVE_INFINITY

function limitWith(groups: string, files: Record<string, string>): number {
  return readCpuLimit(path => (path === '/proc/self/cgroup' ? groups : (files[path] ?? '')))
}

function v1Files(group: string, quotaUs: number): Record<string, string> {
  return {
    [`/sys/fs/cgroup/cpu${group}/cpu.cfs_quota_us`]: `${quotaUs}\n`,
    [`/sys/fs/cgroup/cpu${group}/cpu.cfs_period_us`]: '100000\n'
  }
}

it.each([
  { where: 'in a container with its own namespace', group: '/', files: { '': '25000 100000\n' }, cores: 0.25 },
  { where: 'in a service', group: '/system.slice/a', files: { '/system.slice/a': '150000 50000\n' }, cores: 3 },
  {
    where: 'on an ancestor',
    group: '/pod/a',
    files: { '/pod/a': 'max 100000\n', '/pod': '50000 100000\n' },
    cores: 0.5
  },
  { where: 'nowhere', group: '/a', files: { '/a': 'max 100000\n' }, cores: NONE }
])('reads the limit of cgroup v2 $where', ({ group, files, cores }) => {
  const paths = Object.entries(files).map(([folder, text]) => [`/sys/fs/cgroup${folder}/cpu.max`, text])
  expect(limitWith(`0::${group}\n`, Object.fromEntries(paths))).toBe(cores)
})

it.each([
  { where: 'in its own group', files: { ...v1Files('/docker/a', 25_000), ...v1Files('', -1) }, cores: 0.25 },
  { where: 'at the root of a container', files: v1Files('', 50_000), cores: 0.5 },
  { where: 'nowhere', files: v1Files('/docker/a', -1), cores: NONE }
])('reads the limit of cgroup v1 $where', ({ files, cores }) => {
  expect(limitWith('5:cpuset:/other\n4:cpu,cpuacct:/docker/a\n0::/other\n', files)).toBe(cores)
})

it('finds no limit on a system without cgroups', () => {
  expect(limitWith('', {})).toBe(NONE)
})
