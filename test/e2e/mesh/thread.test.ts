/**
 * The keys have a thread of their own (`thread: true`), and the application blocks, crashes or exits.
 *
 * @module-tag long
 */
import { execFile } from 'node:child_process'
import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { allReady, EVENT_MS_MAX, PROGRAMS, Processes, plainEnv, until } from '../processes.ts'

let processes: Processes

beforeEach(() => {
  processes = new Processes()
})

afterEach(() => processes.end())

/** Runs one case of `threaded.ts` to the end of its process. */
async function run(
  name: string,
  execArgv: readonly string[] = [],
  extraEnv: NodeJS.ProcessEnv = {}
): Promise<{ code: number; output: string }> {
  const args = [...execArgv, join(PROGRAMS, 'mesh/threaded.js'), name]
  const options = { env: plainEnv(processes.dir, extraEnv) }
  try {
    const { stdout, stderr } = await promisify(execFile)(process.execPath, args, options)
    return { code: 0, output: stdout + stderr }
  } catch (error) {
    const { code, stdout, stderr } = error as { code: number; stdout: string; stderr: string }
    return { code, output: stdout + stderr }
  }
}

describe('an application whose keys have a thread', () => {
  it('keeps them while it is blocked: others join, read and write meanwhile', async () => {
    const plan = { name: 'shop', thread: true, backups: 0, requestTimeout: '60s' } as const
    const blocked = await processes.member(plan)
    const end = join(processes.dir, 'end of the block')
    const blocking = blocked.ask('blockUntil', end)
    const other = await processes.member(plan)
    // Each process has two members. The one of the blocked application may count as dead meanwhile.
    await other.ask('ready', 3, EVENT_MS_MAX)
    const keys = Array.from({ length: 50 }, (_, i) => `key ${i}`)
    await Promise.all(keys.map(key => other.ask('set', key, key)))
    const read = await other.ask('read', { how: 'getMany', cache: 'plain', keys, times: 1 })
    expect(read).toEqual({ [JSON.stringify({ value: keys })]: 1 })
    // The application is blocked until here.
    writeFileSync(end, '')
    await blocking
    await other.ask('ready', 4, EVENT_MS_MAX)
    await until('both threads have some of the keys', async () => {
      const reports = await blocked.ask('reports')
      return reports.filter(({ stats }) => stats.records > 0).length === 2
    })
  })

  it('gets the mode of a cache before its first read, if it starts after the switch', async () => {
    const plan = { name: 'shop', thread: true, requestTimeout: '60s' } as const
    const first = await processes.member(plan)
    const read = (member: typeof first) => member.ask('read', { how: 'get', keys: ['lamp'], times: 3 })
    await read(first)
    await first.ask('setMode', 'off')
    const second = await processes.member(plan)
    await read(second)
    await allReady([first, second], 4)
    const modes = (await second.ask('reports')).flatMap(({ caches: { products } }) =>
      products?.hasLoader ? [[products.mode, products.reads.load]] : []
    )
    expect(modes).toEqual([
      ['off', 3],
      ['off', 3]
    ])
  })

  it('reads from near copies, and never gets a value that another process has replaced or removed', async () => {
    const plan = { name: 'shop', thread: true, requestTimeout: '60s' } as const
    const writer = await processes.member(plan)
    const reader = await processes.member(plan)
    await allReady([writer, reader], 4)
    const changes = [
      { make: (key: string) => writer.ask('set', key, 'new'), expected: 'new' },
      { make: (key: string) => writer.ask('delete', key), expected: undefined },
      { make: () => writer.ask('clear'), expected: undefined }
    ]
    // Each thread is the primary of some of these keys.
    for (const key of Array.from({ length: 20 }, (_, i) => `key ${i}`)) {
      for (const { make, expected } of changes) {
        await writer.ask('set', key, 'old')
        await until('a near copy answers', async () => {
          const { value, isNear } = await reader.ask('get', key)
          expect(value).toBe('old')
          return isNear
        })
        await make(key)
        expect((await reader.ask('get', key)).value).toBe(expected)
      }
    }
  })

  it('delays no write while it is blocked, and reads no old value right after that', async () => {
    const plan = { name: 'shop', thread: true, requestTimeout: '60s' } as const
    const writer = await processes.member(plan)
    const reader = await processes.member(plan)
    await allReady([writer, reader], 4)
    const keys = Array.from({ length: 20 }, (_, i) => `key ${i}`)
    const changes = {
      set: () =>
        writer.ask(
          'setMany',
          keys.map(key => [key, 'new'] as const)
        ),
      delete: () => Promise.all(keys.map(key => writer.ask('delete', key))),
      tag: () => writer.ask('invalidateTag', 'sale'),
      clear: () => writer.ask('clear')
    }
    const blocked = join(processes.dir, 'blocked')
    const end = join(processes.dir, 'end')
    for (const [name, change] of Object.entries(changes)) {
      await Promise.all(keys.map(key => writer.ask('set', key, 'old', ['sale'])))
      const peeked = reader.ask('peekAfterBlock', keys, blocked, end)
      await until('the reader is blocked', async () => existsSync(blocked))
      await change()
      writeFileSync(end, '')
      const values = await peeked
      expect(values, name).not.toContain('old')
      // A write that had waited for the reader would have outlasted its leases, and no copy would answer.
      if (name === 'set') expect(values).toContain('new')
      for (const file of [blocked, end]) rmSync(file)
    }
  })

  it.each([
    ['exit', 3, 'value'],
    ['throw', 1, 'an error of the application'],
    ['leave', 0, 'left'],
    ['taken port', 0, 'ERR_MESH_LISTEN']
  ])('exits as without a thread: %s', async (name, code, output) => {
    const ran = await run(name)
    expect(ran.output).toContain(output)
    expect(ran.code).toBe(code)
  })

  it('announces the given host for both members, and links them even if that host does not answer', async () => {
    expect((await run('announce')).output).toMatch(/^(\S+\]) at 127\.0\.0\.2:\d+, \1\/thread at 127\.0\.0\.2:\d+\n$/)
  })

  it('learns that it is alone, although it has two members and its thread starts slowly', async () => {
    expect((await run('alone')).output).toContain('CACHEMESH_ALONE')
  })

  it('lets the thread dial the addresses of a function before it takes its keys', async () => {
    expect((await run('function')).output).toBe('dialled\n')
  })

  it('gets its values back from the disk', async () => {
    expect((await run('persist')).output).toBe('found undefined\n')
    expect((await run('persist')).output).toBe('found pen\n')
  })

  it('goes on without keys if the thread crashes, and says so', async () => {
    const { code, output } = await run('crash')
    expect(JSON.parse(output.split('\n', 1)[0] as string)).toEqual({
      before: 'loaded a',
      after: 'loaded b',
      write: 'ERR_MESH_UNAVAILABLE',
      warning: 'CACHEMESH_THREAD',
      live: false,
      ready: true,
      state: 'left'
    })
    expect(code).toBe(0)
  })

  it('reaches them without a temporary directory, where its user has no secret', async () => {
    const ran = await run('write', [], { TMPDIR: join(processes.dir, 'missing') })
    expect(ran).toEqual({ code: 0, output: 'pen\n' })
  })

  it('learns which option the permission model of Node needs for the thread', async () => {
    const { output } = await run('write', ['--permission', '--allow-fs-read=*', '--allow-fs-write=*'])
    expect(output).toMatch(/thread: true needs .* --allow-worker/)
  })

  it("gives the thread the module of Yarn's Plug'n'Play, which finds the packages", async () => {
    const yarn = join(processes.dir, 'pnpapi.js')
    writeFileSync(yarn, "process.versions.pnp = '3'; require('node:fs').writeSync(1, 'Yarn\\n')")
    const { output } = await run('write', ['--require', yarn], { NODE_PATH: processes.dir })
    expect(output).toBe('Yarn\nYarn\npen\n')
  })

  it('works although a library has extended Object.prototype', async () => {
    const ran = await run('write', ['--import', 'data:text/javascript,Object.prototype.extra = () => {}'])
    expect(ran).toEqual({ code: 0, output: 'pen\n' })
  })

  it('does not run the preloaded modules of the application in the thread', async () => {
    const { output } = await run('leave', ['--import', join(PROGRAMS, 'mesh/preloaded.js')])
    expect(output.match(/preloaded/g)).toHaveLength(1)
  })
})
