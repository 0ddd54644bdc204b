import { expect, it } from 'vitest'
import { type Call, WrongUsage } from '../../../lib/integrations/cli/call.ts'
import { postgres } from '../../../lib/integrations/cli/postgres.ts'

it('postgres tells of a wrong DATABASE_URL in one line, without its password', async () => {
  const call = { options: { apply: true }, env: { DATABASE_URL: 'postgres://ada:se#cret@[db/shop' } }
  const error = await postgres(call as unknown as Call, 'products').catch(error => error)
  expect(error).toBeInstanceOf(WrongUsage)
  expect(error.message).toBe('DATABASE_URL cannot be used (Invalid URL). Correct it.')
})
