import { expect, it } from 'vitest'
import { reportTimeoutMs } from '../../../lib/integrations/shared/stragglers.ts'
import { memberOf } from '../dashboard/fake-mesh.ts'

it('waits longer for reports only while a member is a straggler', () => {
  expect(reportTimeoutMs([memberOf(1), memberOf(2)], 500)).toBe(500)
  expect(reportTimeoutMs([memberOf(1), memberOf(2, { straggler: true })], 500)).toBe(3_000)
})
