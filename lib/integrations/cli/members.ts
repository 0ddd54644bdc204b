/** `members` and `hot`: who is in the mesh, and which keys are read most. */
import type { HotKey, Member, MemberStats } from '../../index.ts'
import { short, sizeText, timeText } from '../shared/amounts.ts'
import { type Call, type Line, textLines } from './call.ts'
import { withMesh } from './connect.ts'
import { type Column, keyText, stragglerNotes, table } from './format.ts'
import { othersIn, reportsOf } from './reports.ts'

const HOT_LINES_MAX = 20
/** Some replication lag is normal, so a region is shown as behind only from this lag on. */
const LAG_MS_MIN = 1_000

/** The metrics of the members that have answered. */
type Reports = ReadonlyMap<string, MemberStats>

const MEMBER_COLUMNS: readonly Column<Member>[] = [
  { title: 'MEMBER', text: ({ name }) => name },
  { title: 'STATUS', text: ({ status, straggler }) => (straggler ? `${status}, straggler` : status) },
  { title: 'WEIGHT', isNumber: true, text: ({ weight }) => String(weight) },
  { title: 'ZONE', text: ({ zone }) => zone ?? '–' },
  { title: 'ADDRESS', text: ({ addresses }) => addresses.join(', ') || 'none, only dials' }
]

/** Omitted if each member's name already shows its host. The name of a pod, for example, does not show its node. */
function hostColumn(all: readonly Member[]): readonly Column<Member>[] {
  const showsHost = ({ name, host }: Member): boolean => host.startsWith(name.slice(0, name.lastIndexOf('[')))
  return all.every(showsHost) ? [] : [{ title: 'HOST', text: ({ host }) => host }]
}

/** Omitted if this process reaches all members directly, which is the normal case. */
function linkColumn(all: readonly Member[]): readonly Column<Member>[] {
  if (all.every(({ relay }) => relay === undefined)) return []
  const names = new Map(all.map(({ id, name }) => [id, name]))
  const text = ({ relay }: Member): string => (relay === undefined ? 'direct' : `through ${names.get(relay) ?? relay}`)
  return [{ title: 'LINK', text }]
}

/** Omitted in a mesh without regions. */
function regionColumn(all: readonly Member[], reports: Reports): readonly Column<Member>[] {
  const text = ({ id }: Member): string =>
    Object.entries(reports.get(id)?.regions ?? {})
      .map(([region, { lagMs }]) => (lagMs < LAG_MS_MIN ? region : `${region} is ${timeText(lagMs)} behind`))
      .join(', ')
  return all.every(member => text(member) === '') ? [] : [{ title: 'OTHER REGIONS', text }]
}

/** A hot key, and the member that is its primary. */
type Hot = HotKey & { readonly primary: string }

const HOT_COLUMNS: readonly Column<Hot>[] = [
  { title: 'CACHE', text: ({ cache }) => cache },
  { title: 'KEY', text: ({ key }) => keyText(key) },
  { title: 'READS/S', isNumber: true, text: ({ perSecond }) => short(perSecond) },
  { title: 'TRAFFIC/S', isNumber: true, text: ({ bytesPerSecond }) => sizeText(bytesPerSecond) },
  { title: 'PRIMARY', text: ({ primary }) => primary }
]

export function memberTable(others: readonly Member[], reports: Reports = new Map()): Line[] {
  const needsAttention = ({ status, straggler, relay }: Member): boolean =>
    status !== 'alive' || straggler || relay !== undefined
  const columns = [...MEMBER_COLUMNS, ...hostColumn(others), ...linkColumn(others), ...regionColumn(others, reports)]
  return [...table(columns, others, needsAttention), ...stragglerNotes(others)]
}

export function members(call: Call): Promise<void> {
  return withMesh(call, async mesh => {
    // This process has only just joined, and learns of stragglers while it waits for the reports.
    const reports = await reportsOf(mesh, call)
    const others = othersIn(mesh)
    const json = others.map(({ self, ...member }) => member)
    call.show({ lines: memberTable(others, reports), json })
  })
}

export function hot(call: Call): Promise<void> {
  return withMesh(call, async mesh => {
    const reports = await reportsOf(mesh, call)
    const keys = othersIn(mesh)
      .flatMap(({ id, name }) => (reports.get(id)?.hotKeys ?? []).map(key => ({ ...key, primary: name })))
      .sort((a, b) => b.perSecond - a.perSecond)
    const hidden = keys.length - HOT_LINES_MAX
    const lines = [
      ...(keys.length > 0
        ? table(HOT_COLUMNS, keys.slice(0, HOT_LINES_MAX))
        : textLines(['No key is read often by other members than its primary.'])),
      ...textLines(hidden > 0 ? [`${hidden} more are in the answer of --json.`] : [])
    ]
    call.show({ lines, json: keys })
  })
}
