/** The other members of the mesh: who they are, their metrics, and their caches. */
import type { Cache, Key, Member, MemberStats, Mesh } from '../../index.ts'
import { reportTimeoutMs } from '../shared/stragglers.ts'
import { type Call, Refused } from './call.ts'

/** A member that does not report within this time counts as silent. */
const REPORT_MS_MAX = 1_000

/** All members but this process, by name. */
export function othersIn({ members }: Mesh): readonly Member[] {
  return members.filter(({ self }) => !self).sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }))
}

/** The metrics of the other members, by id. Members that do not answer in time are missing. */
export async function reportsOf(mesh: Mesh, { timeoutMs }: Call): Promise<ReadonlyMap<string, MemberStats>> {
  const reports = await mesh.allMemberStats({
    timeout: Math.min(timeoutMs, reportTimeoutMs(mesh.members, REPORT_MS_MAX))
  })
  return new Map(reports.filter(({ member }) => member !== mesh.id).map(report => [report.member, report]))
}

/**
 * Opens a cache, after checking that another member has declared it or has records of it. A misspelt name would
 * otherwise look like an empty cache, and a write would create one that nobody reads.
 */
export async function cacheOf(mesh: Mesh, name: string, call: Call): Promise<Cache<unknown, Key>> {
  const reports = await reportsOf(mesh, call)
  const names = new Set([...reports.values()].flatMap(({ caches }) => Object.keys(caches)))
  const isSomebodySilent = othersIn(mesh).some(({ id }) => !reports.has(id))
  if (names.has(name) || isSomebodySilent) return mesh.cache<unknown, Key>(name)
  const known = names.size === 0 ? 'There is none yet.' : `There are: ${[...names].sort().join(', ')}.`
  throw new Refused(`No member of the mesh '${mesh.name}' has a cache '${name}'. ${known}`)
}
