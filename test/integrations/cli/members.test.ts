import { expect, it } from 'vitest'
import { memberTable } from '../../../lib/integrations/cli/members.ts'
import { memberOf, reportOf } from '../dashboard/fake-mesh.ts'

it('the table of members names a relay, and has no column for links if all are direct', () => {
  const all = [memberOf(2), memberOf(3)]
  expect(memberTable(all).map(({ text }) => text)).toEqual([
    'MEMBER  STATUS  WEIGHT  ZONE  ADDRESS',
    'web[2]  alive        1  –     none, only dials',
    'web[3]  alive        1  –     none, only dials'
  ])
  const [, direct, relayed] = memberTable([memberOf(2), memberOf(3, { relay: 'id2' })])
  expect(direct).toMatchObject({ text: expect.stringMatching(/ direct$/), style: undefined })
  expect(relayed).toMatchObject({ text: expect.stringMatching(/ through web\[2\]$/), style: 'yellow' })
})

it('the table of members has a column for hosts if a name does not tell its host', () => {
  const titlesWith = (host: string): string | undefined => memberTable([memberOf(2), memberOf(3, { host })])[0]?.text
  expect(titlesWith('web.example.com')).not.toContain('HOST')
  expect(titlesWith('node-a')).toContain('HOST')
})

it('the table of members tells how far other regions lag behind', () => {
  const regions = { us: { lagMs: 90 }, ap: { lagMs: 12_000 } }
  const table = memberTable([memberOf(2), memberOf(3)], new Map([['id2', reportOf(2, { regions })]]))
  expect(table.map(({ text }) => text.trimEnd())).toEqual([
    'MEMBER  STATUS  WEIGHT  ZONE  ADDRESS           OTHER REGIONS',
    'web[2]  alive        1  –     none, only dials  us, ap is 12 s behind',
    'web[3]  alive        1  –     none, only dials'
  ])
})

it('the table of members marks a straggler, and says what the mesh does about it', () => {
  const [, prompt, straggler, ...notes] = memberTable([memberOf(2), memberOf(3, { straggler: true })])
  expect(prompt?.style).toBeUndefined()
  expect(straggler).toMatchObject({ text: expect.stringMatching(/^web\[3\] +alive, straggler /), style: 'yellow' })
  expect(notes.map(({ text }) => text).join(' ')).toMatch(/web\[3\] is a straggler: .* read from their backups/)
})
