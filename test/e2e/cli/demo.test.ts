/**
 * `cachemesh demo` from outside, as three scenarios: it starts, shows its dashboard, does what a button says, and exits.
 * The buttons are pressed by HTTP, as the dashboard does it.
 *
 * @module-tag long
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { expect, it, onTestFinished } from 'vitest'
import type { Sample } from '../../../lib/integrations/dashboard/sample.ts'
import { PROGRAMS, plainEnv, until } from '../processes.ts'

const PROGRAM = resolve(PROGRAMS, '../../commonjs/cli.js')
const WITHOUT_PGLITE = `--import=${pathToFileURL(join(PROGRAMS, 'cli/without-pglite.js'))}`
const CHANGE = 'Change a price in the database'

/** Starts the demo with three processes, and waits until visitors have come. */
async function startDemo(extraEnv?: NodeJS.ProcessEnv, flags: readonly string[] = []) {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-demo-'))
  const demo = spawn(process.execPath, [PROGRAM, 'demo', '--port', '0', '--members', '3', ...flags], {
    env: plainEnv(dir, extraEnv),
    stdio: ['ignore', 'pipe', 'pipe']
  })
  // Its child processes write to the same output. So it closes only when all of them have exited.
  const ended = once(demo, 'close')
  onTestFinished(async () => {
    demo.kill('SIGKILL')
    await ended
    rmSync(dir, { recursive: true, force: true })
  })
  let output = ''
  for (const stream of [demo.stdout, demo.stderr]) {
    stream.setEncoding('utf8').on('data', (text: string) => {
      output += text
    })
  }
  const urlOf = (): string | undefined => /http:\S+(?=\s)/.exec(output)?.[0]
  await until('the demo prints its address', () => urlOf() !== undefined)
  const url = urlOf() as string
  const headers = { cookie: `cachemesh=${url.split('#')[1]}`, origin: new URL(url).origin }
  const firstView = (await (await fetch(new URL('stats', url), { headers })).json()) as Sample
  await until('visitors have come', () => /\d reads, [1-9]\d* % answered inside the process, \d+ database/.test(output))

  const press = async (label: string): Promise<string> => {
    const action = new URL(`actions?run=${encodeURIComponent(label)}`, url)
    return (await (await fetch(action, { method: 'POST', headers })).text()).trim()
  }
  const page = async (): Promise<string> => (await fetch(url, { headers })).text()
  return { dir, demo, ended, firstView, press, page, output: () => output }
}

it('the demo finds a wrong price, follows PostgreSQL, survives the kill of one process and of all, and exits with Ctrl-C', async () => {
  const { dir, demo, ended, firstView, press, page, output } = await startDemo()
  expect(output()).toMatch(/processes are ready.*See it live/s)
  expect(firstView.total.originCallsSaved).toBeGreaterThan(0)
  expect(await page()).toContain('<title>cachemesh</title>')
  expect(await press('Forget an invalidation'), output()).toMatch(/^The mesh found the mismatch after/)
  expect(await press(CHANGE), output()).toMatch(/^All 3 processes answered with the new price after [\d.]+ s\.$/)
  expect(await press('Kill a process'), output()).toMatch(/^Each value had a copy again .* page views?, 0 failed/)

  const answer = (await press('Restart all')).replaceAll(',', '')
  const [, values, calls] = /with (\d+) values from the disk. That took (\d+) database call/.exec(answer) ?? []
  // Without the files, each value would need a call.
  expect(Number(calls), output()).toBeLessThan(Number(values) / 2)

  demo.kill('SIGINT')
  expect(await ended).toEqual([130, null])
  expect(readdirSync(dir).filter(name => name.startsWith('cachemesh-demo-'))).toEqual([])
  expect(output()).toContain('3 of 3 processes are ready')
  expect(output()).not.toMatch(/Error/)
})

it('the demo runs without PostgreSQL, and says how to get it', async () => {
  const { press, output } = await startDemo({ NODE_OPTIONS: WITHOUT_PGLITE })
  expect(await press(CHANGE), output()).toMatch(
    /Run npm install cachemesh @electric-sql\/pglite, and then npx cachemesh/
  )
  expect(await press('Write here, read there'), output()).toBe('30 writes, 0 old reads.')
})

it('the demo with a witness has no old read in a split, even without PostgreSQL', async () => {
  const { press, output } = await startDemo({ NODE_OPTIONS: WITHOUT_PGLITE }, ['--with-witness'])
  expect(await press('Split the network'), output()).toMatch(/only this side had a quorum/)
  expect(await press('Write here, read there'), output()).toMatch(/^30 writes, 0 old reads\./)
  expect(await press('Heal it'), output()).toMatch(/^All 3 processes showed the new price/)
  await press('Kill a process')
  expect(await press('Kill a process'), output()).toMatch(/^The last process has no backup/)
})
