/**
 * The shop on the page "A small shop to copy" works as it stands there, in two processes. Both accept the same access
 * token.
 *
 * @module-tag long
 */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { afterEach, expect, it } from 'vitest'
import { freePorts, PROGRAMS, plainEnv, until } from '../processes.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
// This is inside of the project, so that `cachemesh` can be imported by its name.
const DIR = join(ROOT, '.artifacts/shop')
const shops: ChildProcess[] = []
let output = ''

afterEach(async () => {
  for (const shop of shops) shop.kill('SIGKILL')
  rmSync(DIR, { recursive: true, force: true })
})

async function open(port: number): Promise<ChildProcess> {
  const before = output.length
  const shop = spawn(process.execPath, ['shop.mjs'], { cwd: DIR, env: plainEnv(DIR, { PORT: `${port}` }) })
  shops.push(shop)
  for (const stream of [shop.stdout, shop.stderr]) stream.on('data', text => (output += text))
  await until('the shop is open', () => output.includes('the shop is open', before))
  return shop
}

it('the shop of the page keeps one price in two processes, and its values when one of them exits', async () => {
  const page = readFileSync(join(ROOT, 'lib/docs/start/shop.md'), 'utf8')
  mkdirSync(DIR, { recursive: true })
  writeFileSync(join(DIR, 'shop.mjs'), /```js\n([\s\S]*?)```/.exec(page)?.[1] ?? '')
  const port = await freePorts(2)
  const first = await open(port)
  await open(port + 1)
  const price = async (at: number) => (await fetch(`http://127.0.0.1:${at}/prices/lamp`)).json()

  expect([await price(port), await price(port + 1)]).toEqual(Array(2).fill({ id: 'lamp', price: 30 }))
  const headers = { 'content-type': 'application/json' }
  await fetch(`http://127.0.0.1:${port}/prices/lamp`, { method: 'PUT', headers, body: '{"price":25}' })
  expect([await price(port + 1), await price(port)]).toEqual(Array(2).fill({ id: 'lamp', price: 25 }))

  const args = [join(PROGRAMS, '../../commonjs/cli.js'), 'token', '--mesh', 'small-shop', '--json']
  const { stdout } = await promisify(execFile)(process.execPath, args, { env: plainEnv(DIR) })
  const cookies = ['', `cachemesh=${JSON.parse(stdout).token}`]
  const opened = [port, port + 1].flatMap(at =>
    cookies.map(cookie => fetch(`http://127.0.0.1:${at}/cachemesh/stats`, { headers: { cookie } }))
  )
  expect((await Promise.all(opened)).map(({ status }) => status)).toEqual([403, 200, 403, 200])

  const queries = output.split('asks the database').length
  first.kill('SIGTERM')
  expect(await once(first, 'exit')).toEqual([null, 'SIGTERM'])
  expect(await price(port + 1)).toEqual({ id: 'lamp', price: 25 })
  expect(output.split('asks the database')).toHaveLength(queries)
})
