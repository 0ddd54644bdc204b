/** The events of the dashboard. */
import { expect, it } from 'vitest'
import { Journal } from '../../../lib/integrations/dashboard/journal.ts'
import { FakeMesh, memberOf, reportOf } from './fake-mesh.ts'

it('writes each warning once, also if its process goes and comes back', () => {
  const mesh = new FakeMesh()
  const journal = new Journal(mesh, () => {})
  const look = (...ats: number[]): void => {
    const warnings = ats.map(at => ({ at, code: 'CACHEMESH_LAGGING', message: `warning ${at}` }))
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

it('says once what the mesh does about a straggler, and when it has recovered', () => {
  const mesh = new FakeMesh()
  const journal = new Journal(mesh, () => {})
  for (const straggler of [false, true, true, false, false]) mesh.emit('view', [memberOf(7, { straggler })])
  expect(journal.lines.map(({ text }) => text)).toEqual([
    expect.stringMatching(/^web\[7\] is a straggler: .* read from their backups/),
    'web[7] is no longer a straggler'
  ])
})

it('omits the warning that each member logs about a straggler', () => {
  const journal = new Journal(new FakeMesh(), () => {})
  const warnings = [{ at: 1, code: 'CACHEMESH_STRAGGLER', message: 'web[7] is a straggler' }]
  journal.noteWarnings([memberOf(2)], [reportOf(2, { warnings })])
  expect(journal.lines).toEqual([])
})

it('does not report the recovery of a straggler that stops answering', () => {
  const mesh = new FakeMesh()
  const journal = new Journal(mesh, () => {})
  mesh.emit('view', [memberOf(7, { straggler: true })])
  mesh.emit('view', [memberOf(7, { status: 'suspect' })])
  expect(journal.lines.slice(1).map(({ text }) => text)).toEqual(['web[7] does not answer'])
})
