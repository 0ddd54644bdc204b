import type { IncomingMessage, ServerResponse } from 'node:http'
import { expect, it } from 'vitest'
import type { Mesh } from '../../lib/index.ts'
import { healthHandler } from '../../lib/integrations/health.ts'
import { cluster } from '../../lib/testing.ts'

/** The status and the body that a path gets, or undefined if the handler leaves it alone. */
function answerTo(mesh: Mesh, url: string): { status: number; body: string } | undefined {
  const answer = { status: 0, body: '' }
  const response = {
    writeHead: (status: number) => Object.assign(answer, { status }),
    end: (body: string) => Object.assign(answer, { body })
  }
  const isHandled = healthHandler(mesh)({ url } as IncomingMessage, response as unknown as ServerResponse)
  return isHandled ? answer : undefined
}

it('answers both probes, and leaves other paths alone', async () => {
  const t = cluster(2, { seed: 2 })
  const [member] = t.meshes as [Mesh]
  expect(answerTo(member, '/readyz')).toMatchObject({ status: 503, body: expect.stringContaining('is joining') })
  expect(answerTo(member, '/livez')?.status).toBe(200)
  await t.run('5s')
  expect(answerTo(member, '/readyz?verbose')?.status).toBe(200)
  expect(answerTo(member, '/')).toBeUndefined()
  await t.until(member.leave())
  expect([answerTo(member, '/livez')?.status, answerTo(member, '/readyz')?.status]).toEqual([503, 503])
})
