/** The events of the dashboard. */
import { expect, it } from 'vitest'
import { Journal } from '../../../lib/integrations/dashboard/journal.ts'
import { FakeMesh, memberOf, reportOf } from './fake-mesh.ts'

it('writes each warning once, also if its process goes and comes back', () => {
  const mesh = new FakeMesh()
  const journal = new Journal(mesh, () => {})
  const look = (...ats: number[]): void => {
    const warnings = ats.map(at => ({ at, code: 'CACHEMESH_BUSY', message: `warning ${at}` }))
    journal.noteWarnings([memberOf(7)], [reportOf(7, { warnings })])
  }
  look(1)
  mesh.emit('leave', memberOf(7))
  mesh.emit('join', memberOf(7))
  look(1, 2)
  const warnings = journal.lines.filter(({ kind }) => kind === 'warning')
  expect(warnings.map(({ text }) => text)).toEqual(['web[7]: warning 1', 'web[7]: warning 2'])
})

it('tells a member that is dead from one that has left', () => {
  const mesh = new FakeMesh()
  const journal = new Journal(mesh, () => {})
  mesh.emit('leave', memberOf(7, { status: 'dead' }))
  mesh.emit('leave', memberOf(8, { status: 'left' }))
  expect(journal.lines.map(({ text }) => text)).toEqual([
    'web[7] was given up, and others answer for it',
    'web[8] has departed'
  ])
})
