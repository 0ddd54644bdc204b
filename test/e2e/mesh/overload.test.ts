/** All processes are overloaded, and read values that are cached. Their database must not feel it. */
import { afterAll, expect, it } from 'vitest'
import { Processes } from '../processes.ts'

const KEYS = Array.from({ length: 200 }, (_, i) => `product ${i}`)
const ROUNDS = 8
const PAGES = 20
const READS = 3 * ROUNDS * PAGES * 10

const processes = new Processes()
afterAll(() => processes.end())

it('at most 1 % of the reads call the loader if three processes render all the time', { tags: ['long'] }, async () => {
  const members = await processes.mesh(3, { name: 'busy-shop' })
  await members[0]?.ask('read', { how: 'getMany', keys: KEYS, times: 1 })
  const loadsBefore = processes.loads.length
  for (let round = 0; round < ROUNDS; round++)
    await Promise.all(members.map(member => member.ask('renderPages', PAGES, KEYS)))
  const loads = processes.loads.length - loadsBefore
  console.log(`${loads} loads for ${READS} reads of cached keys`)
  expect(loads).toBeLessThanOrEqual(READS / 100)
})
