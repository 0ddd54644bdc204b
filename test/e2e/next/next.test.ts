/**
 * Next.js with `cachemesh/next` in two real processes. The test installs Next, because nothing else needs its 360 MB.
 *
 * @module-tag long
 */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { createInterface } from 'node:readline'
import { promisify } from 'node:util'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { installArgs } from '../package/packed.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const INSTALL_MS_MAX = 900_000
/** Next stores pages and revalidations after it has sent its response. This is no measure of speed. */
const STORED = { interval: 10, timeout: 120_000 }

interface Server {
  readonly child: ChildProcess
  readonly url: string
}

describe('two processes of Next.js', () => {
  const children: ChildProcess[] = []
  const servers: Server[] = []
  let dir = ''

  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), 'cachemesh-next-'))
    cpSync(join(import.meta.dirname, 'application'), dir, { recursive: true })
    const { stdout } = await run('npm', ['pack', '--ignore-scripts', '--silent', ROOT], dir)
    await run('npm', [...installArgs(), `./${stdout.trim()}`], dir)
    await linesUntil('ready', start('serving.mjs'))
    await run('npx', ['next', 'build'], dir)
    servers.push(...(await Promise.all([serve(), serve()])))
  }, INSTALL_MS_MAX)

  afterAll(() => {
    for (const child of children) child.kill('SIGKILL')
    rmSync(dir, { recursive: true, force: true })
  })

  function start(...args: string[]): ChildProcess {
    const child = spawn(process.execPath, args, { cwd: dir, env: userEnv(dir), stdio: ['ignore', 'pipe', 'inherit'] })
    children.push(child)
    return child
  }

  async function serve(): Promise<Server> {
    const child = start('node_modules/next/dist/bin/next', 'start', '-H', '127.0.0.1', '-p', '0')
    const lines = await linesUntil('Ready', child)
    return { child, url: /http:\/\/127\.0\.0\.1:\d+/.exec(lines)?.[0] ?? '' }
  }

  it('were built apart from the process that served users', () => {
    expect(readFileSync(join(dir, '.next/server/app/built.html'), 'utf8')).toContain('members: 1')
  })

  it.each(['/', '/live', '/remote', '/post/1', '/post/2'])('show the same %s', async path => {
    const [first, second] = servers as [Server, Server]
    const isSame = async () => (await madeBy(first, path)) === (await madeBy(second, path))
    await isSame()
    // A process renders its first pages by itself if it needs more than a second to join.
    await expect.poll(isSame, STORED).toBe(true)
  })

  it.each(['/', '/live'])('show a revalidation of the other for %s', async path => {
    const [first, second] = servers as [Server, Server]
    const old = await madeBy(second, path)
    await revalidate(first, { tag: 'news', profile: { expire: 0 } })
    await expect.poll(() => madeBy(second, path), STORED).not.toBe(old)
    const made = await madeBy(second, path)
    await revalidate(second, { path })
    await expect.poll(() => madeBy(first, path), STORED).not.toBe(made)
  })

  it.each(['/post/1', '/post/3'])('answer for %s after the shell of the build has expired', async path => {
    const [first, second] = servers as [Server, Server]
    await revalidate(first, { tag: 'news', profile: { expire: 0 } })
    // The first answer may have data of the build, as without cachemesh. Next then renders the page.
    const isRendered = async () => {
      const made = await madeBy(second, path)
      return servers.some(({ child }) => made.startsWith(`made by ${child.pid} `))
    }
    await isRendered()
    await expect.poll(isRendered, STORED).toBe(true)
  })

  it('use a page once more if the revalidation allows it', async () => {
    const [first, second] = servers as [Server, Server]
    const old = await madeBy(second, '/')
    await revalidate(first, { tag: 'news', profile: 'max' })
    expect(await madeBy(second, '/')).toBe(old)
    await expect.poll(() => madeBy(second, '/'), STORED).not.toBe(old)
  })

  it('go on without an error when one of them is killed', async () => {
    const [first, second] = servers as [Server, Server]
    first.child.kill('SIGKILL')
    const old = await madeBy(second, '/live')
    await revalidate(second, { tag: 'news', profile: { expire: 0 } })
    await expect.poll(() => madeBy(second, '/live'), STORED).not.toBe(old)
    expect(await madeBy(second, '/')).toContain(`made by ${second.child.pid}`)
  })
})

function run(program: string, args: readonly string[], cwd: string) {
  return promisify(execFile)(program, args, { cwd, env: userEnv(cwd), maxBuffer: 2 ** 26 })
}

/** Without the variables of the test runner, with which a mesh would stay alone. Members meet in the `TMPDIR`. */
function userEnv(dir: string): NodeJS.ProcessEnv {
  const kept = Object.entries(process.env).filter(
    ([name]) => !/^(VITEST|NODE_(?!EXTRA_CA_CERTS)|TEST$|DEV$|PROD$|MODE$)/.test(name)
  )
  return { ...Object.fromEntries(kept), TMPDIR: dir, NEXT_TELEMETRY_DISABLED: '1' }
}

/** The output of a process, up to a line with this word. */
async function linesUntil(word: string, child: ChildProcess): Promise<string> {
  let lines = ''
  for await (const line of createInterface(child.stdout as NodeJS.ReadableStream)) {
    lines += `${line}\n`
    if (line.includes(word)) return lines
  }
  if (child.exitCode === null) await once(child, 'exit')
  throw new Error(`${child.spawnargs.join(' ')} has exited with code ${child.exitCode}\n${lines}`)
}

/** Which process has rendered the page, and when. */
async function madeBy({ url }: Server, path: string): Promise<string> {
  const response = await fetch(`${url}${path}`)
  const text = await response.text()
  expect(response.status, text).toBe(200)
  return /made by \d+ at \d+/.exec(text)?.[0] ?? text
}

async function revalidate({ url }: Server, what: object): Promise<void> {
  const response = await fetch(`${url}/revalidate`, { method: 'POST', body: JSON.stringify(what) })
  expect(response.status).toBe(200)
}
