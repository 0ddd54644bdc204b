import { expect, it } from 'vitest'
import { memberTable } from '../../../../lib/integrations/cli/members.ts'
import { memberOf, reportOf } from '../dashboard/fake-mesh.ts'

it('the table of members names a relay, and has no column for links if all are direct', () => {
  const all = [memberOf(2), memberOf(3)]
  expect(memberTable(all).map(({ text }) => text)).toEqual([
    'MEMBER       STATUS  WEIGHT  ZONE  ADDRESS',
    'web (pid 2)  alive        1  –     none, only dials',
    'web (pid 3)  alive        1  –     none, only dials'
  ])
  const [, direct, relayed] = memberTable([memberOf(2), memberOf(3, { relay: 'id2' })])
  expect(direct).toMatchObject({ text: expect.stringMatching(/ direct$/), style: undefined })
  expect(relayed).toMatchObject({ text: expect.stringMatching(/ through web \(pid 2\)$/), style: 'yellow' })
})

it('the table of members tells a thread from its application', () => {
  const weightless = [memberOf(2, { id: 'application', weight: 0 }), memberOf(3, { weight: 0 })]
  const table = memberTable([...weightless, memberOf(2), memberOf(3, { id: 'far', host: 'far' })])
  const names = table.slice(1).map(({ text }) => text.split('  ')[0])
  expect(names).toEqual(['web (pid 2)', 'web (pid 3)', 'web (pid 2, thread)', 'far (pid 3)'])
})

it('the table of members tells how far other regions lag behind', () => {
  const regions = { us: { lagMs: 90 }, ap: { lagMs: 12_000 } }
  const table = memberTable([memberOf(2), memberOf(3)], new Map([['id2', reportOf(2, { regions })]]))
  expect(table.map(({ text }) => text.trimEnd())).toEqual([
    'MEMBER       STATUS  WEIGHT  ZONE  ADDRESS           OTHER REGIONS',
    'web (pid 2)  alive        1  –     none, only dials  us, ap is 12 s behind',
    'web (pid 3)  alive        1  –     none, only dials'
  ])
})
