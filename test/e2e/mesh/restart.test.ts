/**
 * Real processes with files (`persist`). The simulator cannot know which files stay open, who owns a folder, and how a full
 * disk answers.
 */
import { join } from 'node:path'
import { afterEach, beforeEach, expect, it } from 'vitest'
import { allReady, Processes } from '../processes.ts'

let processes: Processes

beforeEach(() => {
  processes = new Processes()
})

afterEach(() => processes.end())

it('a process that comes back into a running mesh closes its old files', async () => {
  const plan = { name: 'shop', requestTimeout: '60s', persist: join(processes.dir, 'files') } as const
  const [killed, other] = await processes.mesh(2, plan)
  await killed?.ask('set', 'lamp', 'red')
  await killed?.ask('waitForBackups')
  await killed?.kill()
  const back = await processes.member(plan)
  await allReady([back], 2)
  await back.ask('collectGarbage')
  expect(await other?.ask('read', { how: 'get', cache: 'plain', keys: ['lamp'], times: 1 })).toEqual({
    '{"value":"red"}': 1
  })
})
