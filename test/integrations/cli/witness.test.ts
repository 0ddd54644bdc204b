import { mkdirSync, mkdtempSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { expect, it, vi } from 'vitest'
import { Refused, type Settings, WrongUsage } from '../../../lib/integrations/cli/call.ts'
import { memberOptionsOf } from '../../../lib/integrations/cli/join.ts'
import { listedAddresses } from '../../../lib/integrations/cli/witness.ts'
import { variableOf } from '../../../lib/integrations/register/environment.ts'

/** Nobody listens there. */
const URL = 'postgres://ada:hunter2@127.0.0.1:1/shop'

/** Makes the current folder a project that has these packages. */
function useProjectWith(...packages: readonly string[]): void {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-project-'))
  mkdirSync(join(dir, 'node_modules'))
  for (const name of packages)
    symlinkSync(resolve(import.meta.dirname, '../../../node_modules', name), join(dir, 'node_modules', name))
  vi.spyOn(process, 'cwd').mockReturnValue(dir)
}

async function mistakeIn(settings: Settings): Promise<string> {
  const error = await memberOptionsOf(settings).catch(error => error)
  expect(error).toBeInstanceOf(WrongUsage)
  return error.message
}

it('a member with a witness needs no discovery, and keeps its seeds', async () => {
  const env = { CACHEMESH_WITNESS: URL }
  const witness = { connect: expect.any(Function) }
  expect(await memberOptionsOf({ options: {}, env })).toMatchObject({ witness, discovery: undefined })
  const withSeeds = await memberOptionsOf({ options: { seeds: '10.0.0.5:7700' }, env })
  expect(withSeeds).toMatchObject({ witness, discovery: [{ name: 'seeds' }], minMembers: undefined })
})

it('an empty variable counts as unset', async () => {
  expect(await memberOptionsOf({ options: {}, env: { CACHEMESH_WITNESS: '' } })).toMatchObject({ witness: undefined })
})

it.each([
  ['--witness or --min-members', { options: { witness: URL }, env: {} }],
  ['CACHEMESH_WITNESS or --min-members', { options: {}, env: { CACHEMESH_WITNESS: URL } }],
  ['CACHEMESH_WITNESS or CACHEMESH_MIN_MEMBERS', { options: { witness: URL }, env: {}, nameOf: variableOf }]
])('a member takes either %s', async (names, settings) => {
  const options = { ...settings.options, 'min-members': '2' }
  expect(await mistakeIn({ ...settings, options })).toContain(`Expected either ${names}, got both`)
})

it.each([
  'mysql://ada:hunter2@db/shop',
  'ada:hunter2@db',
  'postgres://ada:my@hunter2/x@db/shop',
  'postgres://ada:hunter2#1@db/shop',
  'postgres://ada:hunter2@[db/shop'
])('%s is refused without its password', async witness => {
  const message = await mistakeIn({ options: { witness }, env: {} })
  expect(message).toContain('--witness')
  expect(message).not.toContain('hunter2')
})

it('a project without a client for PostgreSQL learns what to install', async () => {
  useProjectWith()
  expect(await mistakeIn({ options: { witness: URL }, env: {} })).toMatch(/has neither\. .*npm install pg/)
})

it.each(['pg', 'postgres'])('with %s, a database that is down is reported without its password', async name => {
  useProjectWith(name)
  const error = await listedAddresses({ url: URL, origin: '--witness' }, 'shop').catch(error => error)
  expect(error).toBeInstanceOf(Refused)
  expect(error.message).toMatch(/^The witness cannot be read: .*ECONNREFUSED.*--seeds/)
  expect(error.message).not.toContain('hunter2')
})
