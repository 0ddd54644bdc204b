/** `top`: a live table of members and caches. */
import { short, sizeText } from '../shared/amounts.ts'
import { quorumNotices } from '../shared/quorum.ts'
import { type Answer, type Call, textLines } from './call.ts'
import { withMesh } from './connect.ts'
import { type Column, percentText, stragglerNotes, table } from './format.ts'
import { interruption, pause } from './interrupt.ts'
import { type CacheRow, type MemberRow, type Overview, overviewOf, type Rates, snapshotOf } from './overview.ts'

const EVERY_MS = 1_000
/** The rates cover the time between the first and the last snapshot, which is five seconds. */
const SNAPSHOTS_MAX = 6

const RATE_COLUMNS: readonly Column<Rates>[] = [
  { title: 'READS/S', isNumber: true, text: ({ readsPerSecond }) => short(readsPerSecond) },
  { title: 'HITS', isNumber: true, text: ({ hitRatio }) => percentText(hitRatio) },
  { title: 'LOADS/S', isNumber: true, text: ({ loadsPerSecond }) => short(loadsPerSecond) }
]

const MEMBER_COLUMNS: readonly Column<MemberRow>[] = [
  { title: 'MEMBER', text: ({ name }) => name },
  { title: 'STATE', text: ({ state }) => state },
  { title: 'KEYS', isNumber: true, text: ({ keyShare }) => percentText(keyShare) },
  ...RATE_COLUMNS,
  { title: 'MEMORY', isNumber: true, text: ({ memoryBytes }) => sizeText(memoryBytes) },
  { title: 'DISK', isNumber: true, text: ({ diskBytes }) => sizeText(diskBytes) },
  { title: 'LEAVE', isNumber: true, text: ({ leaveEstimateMs }) => `${short(Math.ceil(leaveEstimateMs / 1_000))} s` },
  { title: 'SAFE TO STOP', text: safeText }
]

const CACHE_COLUMNS: readonly Column<CacheRow>[] = [
  { title: 'CACHE', text: ({ name }) => name },
  { title: 'MODE', text: ({ mode }) => mode },
  ...RATE_COLUMNS,
  { title: 'MISMATCHES', isNumber: true, text: ({ mismatches }) => (mismatches === null ? '–' : short(mismatches)) },
  { title: 'RECORDS', isNumber: true, text: ({ records }) => short(records) },
  { title: 'MEMORY', isNumber: true, text: ({ bytes }) => sizeText(bytes) }
]

export function top(call: Call): Promise<void> {
  return withMesh(call, async mesh => {
    const interrupted = interruption()
    const snapshots = [await snapshotOf(mesh, call)]
    do {
      await pause(EVERY_MS, interrupted)
      if (interrupted.aborted) return
      snapshots.push(await snapshotOf(mesh, call))
      if (snapshots.length > SNAPSHOTS_MAX) snapshots.shift()
      call.show(answerOf(mesh.name, overviewOf(snapshots)))
    } while (!call.options.once && (await call.waitForDrain()))
  })
}

export function answerOf(meshName: string, { members, caches }: Overview): Answer {
  const size = members.length === 1 ? '1 member' : `${members.length} members`
  const hasFiles = members.some(({ diskBytes }) => diskBytes > 0)
  const columns = MEMBER_COLUMNS.filter(({ title }) => hasFiles || title !== 'DISK')
  const lines = [
    ...textLines([`The mesh '${meshName}' has ${size}.`, '']),
    ...table(columns, members, needsAttention),
    ...textLines(quorumNotices(members).flatMap(sentences => ['', ...sentences])),
    ...stragglerNotes(members),
    ...textLines(['']),
    ...table(CACHE_COLUMNS, caches, ({ mode, mismatches }) => mode === 'off' || (mismatches ?? 0) > 0)
  ]
  return { lines, json: { members, caches }, isUpdate: true }
}

function needsAttention({ hasQuorum, isWitnessUnreachable, straggler, safeToStop }: MemberRow): boolean {
  return !hasQuorum || isWitnessUnreachable || straggler || safeToStop?.ok !== true
}

function safeText({ safeToStop, straggler }: MemberRow): string {
  if (safeToStop === undefined) return `unknown, because it ${straggler ? 'answers late' : 'does not answer'}`
  return safeToStop.ok ? 'yes' : `no: ${safeToStop.reasons.join(' ')}`
}
