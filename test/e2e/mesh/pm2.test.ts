import { it } from 'vitest'
import { pm2Workers } from './workers.ts'

it('workers of PM2 in cluster mode form one mesh, each with its own port', { tags: ['long'] }, async () => {
  await using workers = await pm2Workers()
  await workers.expectOneMesh()
})
