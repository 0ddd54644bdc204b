/**
 * The package contains libp2p and gossipsub, so users get their fixes only with a release of cachemesh. This test says when
 * a newer release of them has been out for a month. To mend it: `npm install --save-dev --save-exact NAME@latest`, and run
 * the conformance tests.
 *
 * @module-tag long
 */
import { execFile } from 'node:child_process'
import { createRequire } from 'node:module'
import { promisify } from 'node:util'
import { expect, it } from 'vitest'

// An import would make the compiler write a copy into `dist`, where the bundler takes it for the manifest of the package.
const { devDependencies } = createRequire(import.meta.url)('../../../package.json')
const DAY_MS = 86_400_000
const PATIENCE_DAYS = 30

it.for(['libp2p', '@libp2p/gossipsub'] as const)('%s is at its latest release', async (name, { skip }) => {
  const times = await releaseTimesOf(name)
  if (times === undefined) return skip('npm does not tell the releases')
  const installed = devDependencies[name]
  const isMissed = ([version, time]: [string, string]): boolean =>
    isNewer(version, installed) && Date.now() - Date.parse(time) > PATIENCE_DAYS * DAY_MS
  expect(Object.keys(times)).toContain(installed)
  expect(Object.entries(times).filter(isMissed)).toEqual([])
})

it('a release counts as newer by its numbers, and a preview does not count', () => {
  expect(isNewer('3.10.0', '3.9.1')).toBe(true)
  expect(isNewer('3.9.1', '3.9.1')).toBe(false)
  expect(isNewer('3.8.9', '3.9.1')).toBe(false)
  expect(isNewer('4.0.0-beta.1', '3.9.1')).toBe(false)
})

/** By version. Undefined without a network. */
async function releaseTimesOf(name: string): Promise<Record<string, string> | undefined> {
  const asked = promisify(execFile)('npm', ['view', name, 'time', '--json'], { timeout: 60_000 })
  const stdout = await asked.then(
    ({ stdout }) => stdout,
    () => undefined
  )
  return stdout === undefined ? undefined : (JSON.parse(stdout) as Record<string, string>)
}

function isNewer(version: string, than: string): boolean {
  if (!/^\d+\.\d+\.\d+$/.test(version)) return false
  const [a, b] = [version, than].map(text => text.split('.').map(Number)) as [number[], number[]]
  const differs = a.findIndex((number, i) => number !== b[i])
  return differs >= 0 && (a[differs] as number) > (b[differs] as number)
}
