/**
 * The features that use files, threads or servers of the runtime, in Bun and Deno.
 *
 * @module-tag long
 */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { MeshOptions } from '../../../lib/index.ts'
import { run } from '../package/packed.ts'
import { freePorts, PROGRAMS } from '../processes.ts'
import type { MemberCalls } from './member.ts'
import { NODE, OTHER_RUNTIMES, RuntimeProcess } from './runtime-process.ts'

const SECRET = 'a secret of at least thirty-two bytes'
const KEYS = Array.from({ length: 32 }, (_, i) => `cart ${i}`)
const CLI = resolve(PROGRAMS, '../../commonjs/cli.js')

async function start(command: readonly string[], options: Partial<MeshOptions> = {}, seed?: string) {
  const member = new RuntimeProcess<MemberCalls>(command, 'member.js')
  onTestFinished(async () => void (await member.kill()))
  const address = `127.0.0.1:${await freePorts(1)}`
  await member.call('create', { name: 'shop', listen: address, secret: SECRET, ...options }, [seed ?? address])
  return Object.assign(member, { address })
}

const setAll = (member: RuntimeProcess<MemberCalls>) => Promise.all(KEYS.map(key => member.call('set', key, 1)))
const getAll = (member: RuntimeProcess<MemberCalls>) => Promise.all(KEYS.map(key => member.call('get', key)))

describe.each(OTHER_RUNTIMES)('in $name', ({ command }) => {
  it.each([{}, { thread: true }])('persist keeps the values through a restart: %j', async more => {
    const options = { persist: mkdtempSync(join(tmpdir(), 'files-')), ...more }
    const first = await start(command, options)
    await setAll(first)
    expect(await first.kill('SIGTERM')).toBe('SIGTERM')
    const second = await start(command, options)
    expect(await getAll(second)).toEqual(KEYS.map(() => 1))
    expect(first.log + second.log).toBe('')
  })

  it('thread: true serves a peer, and invalidates the near copies of its application', async () => {
    const threaded = await start(command, { thread: true })
    const peer = await start(NODE.command, {}, threaded.address)
    await peer.call('ready', 2)
    for (const n of [1, 2, 3]) {
      await Promise.all(KEYS.map(key => peer.call('set', key, n)))
      for (const _ of [1, 2, 3]) expect(await getAll(threaded)).toEqual(KEYS.map(() => n))
    }
    expect(threaded.log).toBe('')
  })

  it('the dashboard serves its page and its live metrics', async () => {
    const member = await start(command)
    const url = await member.call('serveDashboard')
    expect(await (await fetch(url)).text()).toContain('<html')
    const events = await fetch(`${url}events`)
    let text = ''
    for await (const chunk of events.body as ReadableStream<Uint8Array>) {
      text += Buffer.from(chunk)
      if (text.includes('"carts"')) break
    }
    expect(text).toContain('"carts"')
  })

  it('the command line reads and writes a mesh over TCP', async () => {
    const member = await start(NODE.command)
    await member.call('set', 'cart', 7)
    const [program, ...options] = command as [string, ...string[]]
    const cli = (...args: string[]) =>
      run(program, [...options, CLI, ...args, '--mesh', 'shop', '--seeds', member.address], {
        cwd: tmpdir(),
        env: { CACHEMESH_SECRET: SECRET }
      })
    expect(await cli('get', 'carts', 'cart')).toEqual({ code: 0, output: expect.stringContaining('7') })
    expect(await cli('top', '--once')).toEqual({ code: 0, output: expect.stringContaining('carts') })
    expect(await cli('delete', 'carts', 'cart')).toMatchObject({ code: 0 })
    expect(await member.call('get', 'cart')).toBe(0)
  })
})
