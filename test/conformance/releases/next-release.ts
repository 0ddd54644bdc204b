/**
 * A made-up next release: the compiled program of this one, with a new field, a new message, and a new placement that
 * begins when no older member is left. It shows that members of two releases can work side by side (membership.md M10).
 */
import { cpSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { PROGRAMS } from '../../e2e/processes.ts'

type Edit = readonly [file: string, from: string, to: string]

const REPORT = `const report = reportOf(reply.json);
    const { speaks } = this.#deps.topology.recordOf(peer);
    const greeted = speaks >= 2 && await this.#deps.client.request(peer, { type: 'greet' }, { timeoutMs });
    return { ...report, release: reply.release, words: greeted.words };`

const PLACEMENT = `#tableOf(placed, known, members = this.view.present()) {
    if (members.every(({ speaks }) => speaks >= 2))
      placed = placed.map(member => ({ ...member, placementId: 'new ' + (member.placementId ?? member.id) }));`

const EDITS: readonly Edit[] = [
  ['cluster/rpc/frame.js', 'WIRE_VERSION = 1;', 'WIRE_VERSION = 2;'],
  // A new field, and a new message with its reply.
  ['cluster/rpc/messages.js', 'object, oneOf,', 'object, since, oneOf,'],
  ['cluster/rpc/messages.js', "'report') },", "'report'), release: since(2, text(9, 'release'), '1.0') },"],
  [
    'cluster/rpc/messages.js',
    'export const MESSAGE_TYPES',
    "Object.assign(LAYOUTS, { greet: {}, greeted: { words: text(9, 'words') } });\nexport const MESSAGE_TYPES"
  ],
  ['cache/client/metrics-collector.js', "type: 'reported', json }", "type: 'reported', json, release: '1.1' }"],
  [
    'cache/client/metrics-collector.js',
    "deps.server.answer('report',",
    "deps.server.answer('greet', () => ({ type: 'greeted', words: 'hello' }));\n deps.server.answer('report',"
  ],
  ['cache/client/metrics-collector.js', "return reply.type === 'reported' ? reportOf(reply.json) : undefined;", REPORT],
  // Most keys get another primary.
  ['cluster/topology/partition-map.js', '#tableOf(placed, known) {', PLACEMENT],
  // The next table has the new rule when the last old member begins to leave. So the records move first (replication.md P5).
  [
    'cluster/topology/partition-map.js',
    ', [nextBefore, before, after]);',
    ', [nextBefore, before, after], view.present().filter(m => m.weight === 0 || m.nextWeight > 0));'
  ]
]

/** Returns the directory of its programs. */
export function makeNextRelease(dir: string): string {
  const dist = resolve(PROGRAMS, '../..')
  const next = join(dir, 'next')
  for (const part of ['lib', 'test/e2e']) cpSync(join(dist, part), join(next, 'dist', part), { recursive: true })
  cpSync(join(dist, '../package.json'), join(next, 'package.json'))
  symlinkSync(join(dist, '../node_modules'), join(next, 'node_modules'))
  for (const [file, from, to] of EDITS) edit(join(next, 'dist/lib', file), from, to)
  return join(next, 'dist/test/e2e')
}

function edit(path: string, from: string, to: string): void {
  const code = readFileSync(path, 'utf8')
  if (!code.includes(from)) throw new Error(`${path} has no '${from}' any more: change the edits in this file`)
  writeFileSync(
    path,
    code.replace(from, () => to)
  )
}
