/**
 * The program `cachemesh`, beside two real members.
 *
 * @module-tag long
 */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, writeFileSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { Member } from '../../../lib/index.ts'
import { addressOf, freePorts, type MemberProcess, PROGRAMS, Processes, plainEnv, until } from '../processes.ts'

const PROGRAM = resolve(PROGRAMS, '../../commonjs/cli.js')
const SECRET = 'c2VjcmV0IG9mIHRoZSBjb21tYW5kIGxpbmUsIG5vdCByYW5kb20='

const processes = new Processes()
let members: MemberProcess[]

beforeAll(async () => {
  members = await processes.mesh(2, { name: 'shop' })
})

afterAll(() => processes.end())

const saying = (pattern: RegExp): unknown => expect.stringMatching(pattern)

describe('cachemesh', () => {
  it('members lists both, and not itself', async () => {
    const table = await done('members')
    for (const { pid } of members) expect(table).toContain(`[${pid}]  alive`)
    const list: Member[] = JSON.parse(await done('members', '--json'))
    expect(list.map(({ pid }) => pid).sort()).toEqual(members.map(({ pid }) => pid).sort())
  })

  it('set, get and delete change what the members read', async () => {
    expect(await done('set', 'plain', '["user",42]', '{"price":30}', '--ttl', '1h')).toMatch('fresh for 1h')
    const read = await members[0]?.ask('read', { how: 'get', cache: 'plain', keys: [['user', 42]], times: 1 })
    expect(read).toEqual({ '{"value":{"price":30}}': 1 })
    expect(JSON.parse(await done('get', 'plain', '["user",42]'))).toEqual({ price: 30 })
    const entry = JSON.parse(await done('get', 'plain', '["user",42]', '--json'))
    expect(entry).toMatchObject({ value: { price: 30 }, stale: false, tags: [] })
    await done('delete', 'plain', '["user",42]')
    expect(await run('get', 'plain', '["user",42]')).toMatchObject({
      code: 1,
      out: '',
      err: saying(/has no value for/)
    })
    expect(await run('delete', 'plain', '["user",42]')).toMatchObject({ code: 1, out: '' })
  })

  it('get shows instances of classes that only the application has', async () => {
    await members[0]?.ask('setLink', 'link')
    expect(JSON.parse(await done('get', 'plain', 'link'))).toEqual({ target: 'https://example.com/lamp' })
    await done('delete', 'plain', 'link')
  })

  it('keys lists the keys of a cache, and clear deletes them by prefix', async () => {
    for (const key of ['hat:1', 'sock:1']) await done('set', 'plain', key, '1', '--ttl', '1h')
    expect((await done('keys', 'plain')).trim().split('\n').sort()).toEqual(['hat:1', 'sock:1'])
    await done('clear', 'plain', '--prefix', 'hat:')
    expect((await done('keys', 'plain')).trim()).toBe('sock:1')
  })

  it('clear deletes the values with a tag, in one cache or in all', async () => {
    await members[0]?.ask('set', 'mug:red', 1, ['red'])
    await members[0]?.ask('set', 'mug:blue', 1, ['blue'])
    const mugs = async () => (await done('keys', 'plain', '--prefix', 'mug:')).trim().split('\n').sort()
    await done('clear', 'products', '--tag', 'red')
    expect(await mugs()).toEqual(['mug:blue', 'mug:red'])
    await done('clear', 'plain', '--tag', 'red')
    expect(await mugs()).toEqual(['mug:blue'])
    await done('clear', '--tag', 'blue')
    expect(await run('get', 'plain', 'mug:blue')).toMatchObject({ code: 1 })
  })

  it('explain tells who has a key, and what has happened to it', async () => {
    await members[0]?.ask('read', { how: 'get', keys: ['lamp'], times: 1 })
    const text = await done('explain', 'products', 'lamp')
    expect(text).toMatch(/\[\d+\] is the primary of this key\. .*\[\d+\] has a backup\./)
    expect(text).toMatch(/fresh for another \d+ min/)
    expect(text).toMatch(/ago: loaded/)
    expect(await done('explain', 'products', 'nobody asked')).toMatch('There is no value.')
  })

  it('top measures for a second, and hot finds the keys that are read', async () => {
    await Promise.all(members.map(member => member.ask('startReading', ['a', 'b', 'c', 'd'])))
    const table = await done('top', '--once')
    expect(table).toMatch(/SAFE TO STOP\n.*\[\d+\] +ready +\d+ %.* (yes|no: .*)\n/)
    const { members: rows, caches } = JSON.parse(await done('top', '--once', '--json'))
    expect(rows).toHaveLength(2)
    expect(rows[0].keyShare + rows[1].keyShare).toBe(1)
    expect(caches.find(({ name }: { name: string }) => name === 'products').readsPerSecond).toBeGreaterThan(10)
    expect(await done('hot')).toMatch(/products +[abcd] /)
    await Promise.all(members.map(member => member.ask('stopReading')))
  })

  it('mode switches a cache in all members, and says how many reads reach the database', async () => {
    const modes = async () => (await members[0]?.ask('reports'))?.flatMap(({ caches }) => caches.products?.mode ?? [])
    await members[0]?.ask('startReading', ['a'])
    expect(await done('mode', 'products', 'off')).toMatch(
      /is off\.\n.*your database: [1-9].*\n.*restart of all processes/
    )
    expect(await modes()).toEqual(['off', 'off'])
    expect(await done('top', '--once')).toMatch(/MODE .* MISMATCHES.*\nproducts +off /s)
    expect(JSON.parse(await done('mode', 'products', 'default', '--json'))).toMatchObject({ mode: 'on' })
    expect(await modes()).toEqual(['on', 'on'])
    await members[0]?.ask('stopReading')
  })

  it('mode says that it has no effect on a cache without a loader', async () => {
    const ended = await run('mode', 'plain', 'off', '--timeout', '1m')
    expect(ended).toMatchObject({ code: 1, err: saying(/no effect .* no process reads it with a loader/) })
    await done('mode', 'plain', 'default')
  })

  it('redis starts a server for Redis clients', async () => {
    const path = join(mkdtempSync(join(tmpdir(), 'cachemesh-cli-')), 'shop.sock')
    const child = spawn(process.execPath, [PROGRAM, 'redis', '--bind', path], { env: environment() })
    onTestFinished(() => void child.kill('SIGKILL'))
    await until('the server is listening', () => existsSync(path))
    const client = new Redis(path)
    expect([await client.set('tea', 'green'), await client.get('tea')]).toEqual(['OK', 'green'])
    client.disconnect()
    const ended = once(child, 'exit')
    child.kill('SIGINT')
    expect(await ended).toEqual([0, null])
    expect(await run('redis', '--bind', '127.0.0.1:0')).toMatchObject({
      code: 2,
      err: saying(/CACHEMESH_REDIS_PASSWORD/)
    })
    expect(await run('memcached', '--bind', '127.0.0.1:0')).toMatchObject({ code: 2, err: saying(/has no password/) })
  })

  it('a server refuses its clients while fewer members are here than --min-members', async () => {
    const path = join(processes.dir, 'few.sock')
    const args = [PROGRAM, 'redis', '--mesh', 'few', '--bind', path, '--min-members', '2']
    const child = spawn(process.execPath, args, { env: environment() })
    onTestFinished(() => void child.kill('SIGKILL'))
    await until('the server is listening', () => existsSync(path) || child.exitCode !== null)
    const client = new Redis(path, { retryStrategy: null })
    await expect(client.set('lock', 'mine', 'NX')).rejects.toThrow(/^TRYAGAIN .*minMembers/)
    client.disconnect()
  })

  it('token prints the access token that all processes with the same secret know', async () => {
    const tokenFor = async (...args: string[]): Promise<string> =>
      JSON.parse(await done('token', '--json', ...args)).token
    const file = join(processes.dir, 'page-secret')
    writeFileSync(file, SECRET)
    const token = await tokenFor()
    const again = await tokenFor()
    const withSecret = await tokenFor('--secret-file', file)
    expect(again).toBe(token)
    expect(withSecret).not.toBe(token)
    expect(await done('token')).toContain(`/cachemesh/#${token}`)
  })

  it.each(['SIGINT', 'SIGHUP'] as const)('join holds keys until it gets %s', async signal => {
    const child = spawn(process.execPath, [PROGRAM, 'join'], { env: environment() })
    onTestFinished(() => void child.kill('SIGKILL'))
    const out = outputOf(child)
    await until('it has joined', () => out().includes('listens on 127.0.0.1:'))
    await until('the others give keys to it', async () => {
      const view = await members[0]?.ask('members')
      return view?.find(({ pid }) => pid === child.pid)?.weight === 1
    })
    const ended = new Promise(resolve => child.once('close', resolve))
    child.kill(signal)
    expect(await ended).toBe(0)
    expect(out()).toContain('This member has left.')
    expect(await members[0]?.ask('members')).toHaveLength(2)
  })

  it('join leaves if it is interrupted while it joins', async () => {
    const seed = createServer().listen(0, '127.0.0.1')
    onTestFinished(() => void seed.close())
    await once(seed, 'listening')
    const seeds = `127.0.0.1:${(seed.address() as AddressInfo).port}`
    const child = spawn(process.execPath, [PROGRAM, 'join', '--seeds', seeds], { env: environment() })
    onTestFinished(() => void child.kill('SIGKILL'))
    seed.once('connection', () => child.kill('SIGINT')).on('connection', socket => socket.destroy())
    expect(await once(child, 'exit')).toEqual([0, null])
  })

  it('a member by itself goes on if nobody reads its lines, and top exits', async () => {
    const path = join(processes.dir, 'unread.sock')
    const start = (...args: string[]): ChildProcess => {
      const child = spawn(process.execPath, [PROGRAM, ...args], { env: environment() })
      onTestFinished(() => void child.kill('SIGKILL'))
      child.stdout.destroy()
      return child
    }
    const member = start('redis', '--bind', path)
    await until('the server is listening', () => existsSync(path) || member.exitCode !== null)
    expect(await once(start('top', '--timeout', '1m'), 'exit')).toEqual([0, null])
    expect(member.exitCode).toBe(null)
    member.kill('SIGINT')
    expect(await once(member, 'exit')).toEqual([0, null])
  })

  it('a member by itself leaves if its server does not start', async () => {
    const { code, out } = await run('memcached', '--bind', join(processes.dir, 'missing', 'server.sock'))
    expect([code, out]).toEqual([2, expect.stringContaining('This member has left.')])
  })

  it('looks for the mesh as long as --timeout says', async () => {
    let dials = 0
    const port = await freePorts(1)
    const nobody = createServer(socket => socket.destroy()).on('connection', () => dials++)
    await once(nobody.listen(port, '127.0.0.1'), 'listening')
    const answer = run('members', '--mesh', 'late', '--seeds', `127.0.0.1:${port}`, '--timeout', '1m')
    await Promise.race([answer, until('the mesh has warned that it is alone', () => dials > 4)])
    await once(nobody.close(), 'close')
    const { pid } = await processes.member({ name: 'late', listen: `127.0.0.1:${port}` })
    expect(await answer).toMatchObject({ code: 0, out: expect.stringContaining(`[${pid}]`) })
  })

  it('uses the secret of a file, at an address', async () => {
    const member = await processes.member({ name: 'vault', secret: SECRET })
    const file = join(processes.dir, 'secret')
    writeFileSync(file, `${SECRET}\n`)
    const args = ['members', '--mesh', 'vault', '--seeds', await addressOf(member)]
    expect(await done(...args, '--secret-file', file)).toContain(`[${member.pid}]`)
    expect(await run(...args)).toMatchObject({ code: 1, err: saying(/another secret, or none/) })
  })

  it('takes the old secret beside the new one', async () => {
    const member = await processes.member({ name: 'rotating', secret: SECRET })
    const args = ['members', '--mesh', 'rotating', '--seeds', await addressOf(member)]
    const env = { ...environment(), CACHEMESH_SECRET: `new ${SECRET}`, CACHEMESH_OLD_SECRET: SECRET }
    const { stdout } = spawn(process.execPath, [PROGRAM, ...args], { env })
    expect((await stdout.toArray()).join('')).toContain(`[${member.pid}]`)
  })
})

describe('a mistake gets one line that says what to do', () => {
  it.each([
    [['top', '--interval', '5']],
    [['mode', 'products', 'dry']],
    [['redis', '--min-members', 'most']],
    [['set', 'plain', 'lamp', 'new', '--ttl', '1h']],
    [['members', '--secret-file', 'missing']]
  ])('%j', async args => {
    expect(await run(...args)).toMatchObject({ code: 2, out: '', err: saying(/^cachemesh: .{20,}\n$/) })
  })

  it('without a name, it lists the meshes that run on this machine', async () => {
    const dir = mkdtempSync(join(processes.dir, 'meshes-'))
    const top = async (): Promise<string> => {
      const child = spawn(process.execPath, [PROGRAM, 'top'], { env: plainEnv(dir) })
      const [err, [code]] = await Promise.all([child.stderr.toArray(), once(child, 'exit')])
      expect(code).toBe(2)
      return err.join('')
    }
    const start = async (name: string): Promise<ChildProcess> => {
      const entry = JSON.stringify(resolve(PROGRAM, '../index.js'))
      const code = `require(${entry}).createMesh({ name: '${name}', autoLeave: false }).then(() => console.log())`
      const child = spawn(process.execPath, ['-e', code], { env: plainEnv(dir) })
      onTestFinished(() => void child.kill('SIGKILL'))
      await once(child.stdout, 'data')
      return child
    }
    expect(await top()).toMatch(/--mesh <name>.*No mesh of this user was found on this machine\.\n$/)
    const [wiki, blog] = await Promise.all([start('wiki'), start('blog')])
    expect(await top()).toContain(`Meshes on this machine: 'blog' (pid ${blog.pid}), 'wiki' (pid ${wiki.pid})\n`)
    wiki.kill('SIGKILL')
    await once(wiki, 'exit')
    expect(await top()).toContain(`Meshes on this machine: 'blog' (pid ${blog.pid})\n`)
  })

  it('also if no member knows the cache', async () => {
    const { code, err } = await run('set', 'prodcts', 'lamp', '1', '--ttl', '1h')
    expect([code, err]).toEqual([
      1,
      // The test of the Redis server may have left a value.
      expect.stringMatching(/^cachemesh: .* cache 'prodcts'\. There are: plain, products(, redis)?\.\n$/)
    ])
  })

  it('also if no mesh answers', async () => {
    const unused = `127.0.0.1:${await freePorts(1)}`
    const [nobodyHere, nobodyThere] = await Promise.all([
      run('members', '--mesh', 'shopp'),
      run('members', '--seeds', unused)
    ])
    expect(nobodyHere).toMatchObject({ code: 1, err: saying(/^cachemesh: .*mesh 'shopp'.*--mesh.*\n$/) })
    expect(nobodyThere).toMatchObject({ code: 1, err: saying(/^cachemesh: .*nobody listens there.*\n$/) })
    expect(nobodyThere.err).toContain(unused)
  })
})

interface Ended {
  readonly code: number
  readonly out: string
  readonly err: string
}

function run(...args: string[]): Promise<Ended> {
  return new Promise(resolve => {
    execFile(process.execPath, [PROGRAM, ...args], { env: environment() }, (error, out, err) =>
      resolve({ code: error === null ? 0 : Number(error.code), out, err })
    )
  })
}

/** Returns the output of a command that succeeds without any warning. It has enough time on a busy machine too. */
async function done(...args: string[]): Promise<string> {
  const { code, out, err } = await run(...args, ...(args[0] === 'token' ? [] : ['--timeout', '1m']))
  expect([code, err]).toEqual([0, ''])
  return out
}

function environment(): NodeJS.ProcessEnv {
  return plainEnv(processes.dir, { CACHEMESH_NAME: 'shop' })
}

function outputOf(child: ChildProcess): () => string {
  let output = ''
  child.stdout?.setEncoding('utf8').on('data', (text: string) => {
    output += text
  })
  return () => output
}
