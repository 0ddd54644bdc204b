import { expect, it } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { overviewOf, type Snapshot } from '../../../lib/integrations/cli/overview.ts'
import { answerOf } from '../../../lib/integrations/cli/top.ts'
import { memberOf, reportOf } from '../dashboard/fake-mesh.ts'

it('compares the metrics of each member with its first ones', { tags: ['all-partitions'] }, async () => {
  await using mesh = await createMesh({ name: 'overview of the unit test', listen: false })
  const cache = mesh.cache('products', { ttl: '1h', load: (key: string) => key.toUpperCase() })
  const members = [memberOf(7, { id: mesh.id }), memberOf(7, { id: 'silent' })]
  const snapshot = (atMs: number): Snapshot => ({ atMs, members, reports: new Map([[mesh.id, mesh.memberStats()]]) })
  await cache.get('before')
  const first = snapshot(1_000)
  for (const key of ['lamp', 'lamp', 'lamp', 'desk']) await cache.get(key)

  const { members: rows, caches } = overviewOf([{ ...first, atMs: 0, reports: new Map() }, first, snapshot(3_000)])
  const rates = { readsPerSecond: 2, loadsPerSecond: 1, hitRatio: 0.5 }
  expect(rows).toMatchObject([
    { name: 'web[7]', state: 'ready', keyShare: 1, ...rates, safeToStop: { ok: false } },
    { state: 'silent', keyShare: 0, readsPerSecond: 0, hitRatio: null, safeToStop: undefined }
  ])
  expect(caches).toMatchObject([{ name: 'products', records: 3, ...rates }])
  expect(overviewOf([first]).members[0]).toMatchObject({ readsPerSecond: 0, hitRatio: null })
})

it('the table has a column for the files if a member has some', () => {
  const titles = (diskBytes: number): string | undefined => {
    const reports = new Map([['id2', reportOf(2, { stats: { diskBytes } })]])
    const overview = overviewOf([{ atMs: 0, members: [memberOf(2), memberOf(3)], reports }])
    return answerOf('shop', overview).lines.find(({ text }) => text.startsWith('MEMBER'))?.text
  }
  expect(titles(0)).not.toContain('DISK')
  expect(titles(2_048)).toMatch(/MEMORY +DISK/)
})

it.each([
  { when: 'with its report', reports: new Map([['id2', reportOf(2)]]), safeToStop: 'yes' },
  { when: 'without its report', reports: new Map(), safeToStop: 'unknown, because it answers late' }
])('names a straggler $when, and says what the mesh does about it', ({ reports, safeToStop }) => {
  const members = [memberOf(2, { straggler: true }), memberOf(3)]
  const { lines, json } = answerOf('shop', overviewOf([{ atMs: 0, members, reports }]))
  expect(json).toMatchObject({ members: [{ state: 'straggler', straggler: true }, { straggler: false }] })
  const row = lines.find(({ text }) => /^web\[2\] +straggler /.test(text))
  expect(row).toEqual({ text: expect.stringContaining(safeToStop), style: 'yellow' })
  expect(lines.map(({ text }) => text).join(' ')).toMatch(/web\[2\] is a straggler: .* read from their backups/)
})

it('marks the members that have no quorum or cannot reach the witness, and explains it below the table', () => {
  const reports = new Map([
    ['id2', reportOf(2, { stats: { withoutQuorum: 1 }, missingMembers: ['web[9]'] })],
    ['id3', reportOf(3, { stats: { witnessUnreachable: 1 } })],
    ['id4', reportOf(4)]
  ])
  const members = [memberOf(2), memberOf(3), memberOf(4)]
  const { lines } = answerOf('shop', overviewOf([{ atMs: 0, members, reports }]))
  const marked = lines.filter(({ style }) => style === 'yellow').map(({ text }) => text.split(/ {2,}/, 2))
  expect(marked.map(([name]) => name)).toEqual(['web[2]', 'web[3]'])
  expect(marked[0]).toEqual(['web[2]', 'no quorum'])
  expect(lines.map(({ text }) => text)).toEqual(
    expect.arrayContaining(['web[2] has no quorum.', 'It cannot reach web[9].', 'web[3] cannot reach the witness.'])
  )
})
