import { spawn } from 'node:child_process'
import fs from 'node:fs'
import {
  chmod,
  mkdir,
  mkdtemp,
  readdir,
  readFile,
  rm,
  stat,
  symlink,
  unlink,
  utimes,
  writeFile
} from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { hostname, tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { local, localSource } from '../../lib/adapters/discovery/local.ts'
import { refreshSecret, secretRefresher, sharedSecret } from '../../lib/adapters/discovery/user-secret.ts'
import { turn } from '../../lib/adapters/node-runtime.ts'
import { noLog } from '../../lib/base/ports/runtime.ts'
import { createMesh } from '../../lib/create.ts'
import { LocalMember } from '../../lib/member/local-member.ts'

let dir: string
const signal = new AbortController().signal

beforeEach(async () => {
  dir = await mkdtemp(join(tmpdir(), 'cachemesh-test-'))
})

afterEach(() => rm(dir, { recursive: true, force: true }))

async function announced(id: string, addresses: readonly string[], mesh = 'shop') {
  const source = local({ dir })
  const leave = await source.announce!({ mesh, id, addresses })
  return { source, leave }
}

const find = async (source: ReturnType<typeof local>) => [...(await source.find({ signal }))].sort()

/** The directory of the only mesh of a test. */
async function meshDir(): Promise<string> {
  const [name] = await readdir(dir)
  return join(dir, name!)
}

test('a member finds all others, but neither itself nor members that have left', async () => {
  const a = await announced('a', ['127.0.0.1:1'])
  const b = await announced('b', ['127.0.0.1:2', '[::1]:2'])
  const c = await announced('c', ['127.0.0.1:3'])
  expect(await find(a.source)).toEqual(['127.0.0.1:2', '127.0.0.1:3', '[::1]:2'])
  await b.leave()
  expect(await find(a.source)).toEqual(['127.0.0.1:3'])
  await Promise.all([a.leave(), c.leave()])
  expect(await readdir(dir)).toEqual([])
})

test('a member that joins while the last one leaves is found', async () => {
  for (let i = 0; i < 30; i++) {
    const last = await announced('last', ['127.0.0.1:1'])
    const [next] = await Promise.all([announced('next', ['127.0.0.1:2']), last.leave()])
    const another = await announced('another', ['127.0.0.1:3'])
    expect(await find(another.source)).toEqual(['127.0.0.1:2'])
    await Promise.all([next.leave(), another.leave()])
  }
})

test('a member that does not listen finds others after announce, but is not found', async () => {
  const a = await announced('a', ['127.0.0.1:1'])
  const client = await announced('client', [])
  expect(await find(client.source)).toEqual(['127.0.0.1:1'])
  expect(await find(a.source)).toEqual([])
  expect(await find(local({ dir }))).toEqual([])
  await client.leave()
  await a.leave()
})

test('a member does not find the members of another mesh', async () => {
  const a = await announced('a', ['127.0.0.1:1'])
  const b = await announced('b', ['127.0.0.1:2'], 'another')
  expect(await find(a.source)).toEqual([])
  await Promise.all([a.leave(), b.leave()])
})

test('a member warns once of another project with the same mesh name, and names both folders', async () => {
  const warnings: string[] = []
  const warn = (code: string, message: string): void => void warnings.push(`${code} ${message}`)
  const members = ['/home/ann/shop', '/home/ann/shop', '/home/ann/old-shop', undefined].map(project =>
    local({ dir, project })
  )
  const leave = await Promise.all(
    members.map((source, i) => source.announce!({ mesh: 'shop', id: `m${i}`, addresses: [`127.0.0.1:${i + 1}`] }))
  )
  for (const source of [members[0]!, members[0]!, members[3]!])
    expect(await source.find({ signal, warn })).toHaveLength(3)
  expect(warnings).toEqual([
    expect.stringMatching(/^CACHEMESH_TWO_PROJECTS .*'shop'.*\/home\/ann\/shop,.*\/home\/ann\/old-shop\./)
  ])
  await leave[2]!()
  expect(await members[1]!.find({ signal, warn })).toHaveLength(2)
  expect(warnings).toHaveLength(1)
  await Promise.all(leave.map(end => end()))
})

test('a member removes the files of exited processes and old files, and ignores invalid ones', async () => {
  const a = await announced('a', ['127.0.0.1:1'])
  const place = await meshDir()
  const member = { id: 'x', pid: process.pid, host: hostname(), addresses: ['127.0.0.1:9'] }
  const put = async (name: string, content: string, ageMs = 0) => {
    await writeFile(join(place, name), content)
    const seconds = (Date.now() - ageMs) / 1_000
    await utimes(join(place, name), seconds, seconds)
  }
  await put('ended.json', JSON.stringify({ ...member, pid: await endedPid() }))
  await put('old.json', JSON.stringify(member), 120_000)
  await put('oldgarbage.json', 'not json', 120_000)
  await put('old.json.1.tmp', 'half', 120_000)
  await put('garbage.json', 'not json')
  await put('shape.json', JSON.stringify({ ...member, addresses: [1] }))
  await put('many.json', JSON.stringify({ ...member, addresses: new Array(17).fill('127.0.0.1:9') }))
  await put('large.json', JSON.stringify({ ...member, padding: 'x'.repeat(20_000) }))
  await put('other.txt', JSON.stringify(member))
  await put('elsewhere.json', JSON.stringify({ ...member, host: 'another-host', pid: await endedPid() }))
  expect(await find(a.source)).toEqual(['127.0.0.1:9'])
  const left = ['a.json', 'elsewhere.json', 'garbage.json', 'large.json', 'many.json', 'other.txt', 'shape.json']
  expect((await readdir(place)).sort()).toEqual(left)
  await a.leave()
})

test('a member forgets a known file that has grown old, and keeps one that was touched', async ({ onTestFinished }) => {
  const beganMs = Date.now()
  // The module takes its clock when it is loaded.
  const now = vi.spyOn(Date, 'now').mockReturnValue(beganMs)
  onTestFinished(() => now.mockRestore())
  vi.resetModules()
  const source = (await import('../../lib/adapters/discovery/local.ts')).local({ dir })
  const leave = await source.announce!({ mesh: 'shop', id: 'a', addresses: ['127.0.0.1:1'] })
  const place = await meshDir()
  const own = JSON.parse(await readFile(join(place, 'a.json'), 'utf8'))
  await writeFile(join(place, 'old.json'), JSON.stringify({ ...own, id: 'old', addresses: ['127.0.0.1:2'] }))
  await writeFile(join(place, 'touched.json'), JSON.stringify({ ...own, id: 'touched', addresses: ['127.0.0.1:3'] }))
  expect(await find(source)).toEqual(['127.0.0.1:2', '127.0.0.1:3'])

  const later = new Date(beganMs + 3_600_000)
  now.mockReturnValue(later.getTime())
  await utimes(join(place, 'touched.json'), later, later)
  expect(await find(source)).toEqual(['127.0.0.1:3'])
  await leave()
})

test('a member finds one in another container of its host, whose process it cannot see', async () => {
  const a = await announced('a', ['127.0.0.1:1'])
  const own = JSON.parse(await readFile(join(await meshDir(), 'a.json'), 'utf8'))
  const unseen = { ...own, id: 'b', pid: await endedPid(), pidNamespace: '1', addresses: ['127.0.0.1:2'] }
  await writeFile(join(await meshDir(), 'b.json'), JSON.stringify(unseen))
  expect(await find(a.source)).toEqual(['127.0.0.1:2'])
  if (process.platform === 'linux') expect(own.pidNamespace).toMatch(/^\d+$/)
  await a.leave()
})

test('a member reports once that it cannot write its file, and again if that happens again', async () => {
  const source = localSource({ dir }, 5)
  const leave = await source.announce!({ mesh: 'shop', id: 'a', addresses: ['127.0.0.1:1'] })
  const file = join(await meshDir(), 'a.json')
  const blockingDir = `${file}.${process.pid}.tmp`
  for (let round = 0; round < 2; round++) {
    await mkdir(blockingDir)
    await unlink(file)
    await vi.waitFor(() => expect(find(source)).rejects.toThrow('a.json cannot be written (EISDIR)'), 10_000)
    for (let look = 0; look < 20; look++) expect(await find(source)).toEqual([])
    await rm(blockingDir, { recursive: true })
    await vi.waitFor(async () => expect(await readdir(await meshDir())).toEqual(['a.json']), 10_000)
  }
  await leave()
})

test('local() refuses a directory that is not named dir, instead of looking in the usual one', () => {
  expect(() => local('/run/shop' as never)).toThrow("Write local({ dir: '/run/shop' }).")
  expect(() => local({ folder: '/run/shop' } as never)).toThrow("Unknown option 'folder' of local()")
})

test('a member reports a file that it cannot read only if it finds no other member', async () => {
  const a = await announced('a', ['127.0.0.1:1'])
  await mkdir(join(await meshDir(), 'x.json'))
  await expect(find(a.source)).rejects.toThrow('x.json cannot be read (EISDIR)')
  const b = await announced('b', ['127.0.0.1:2'])
  expect(await find(a.source)).toEqual(['127.0.0.1:2'])
  await Promise.all([a.leave(), b.leave()])
})

test('a directory that other users can write to is refused, and so is a symbolic link', async () => {
  const open = join(dir, 'open')
  await mkdir(open)
  // The umask may take these permissions from a new directory.
  await chmod(open, 0o777)
  const refused = (path: string) => local({ dir: path }).announce!({ mesh: 'm', id: 'a', addresses: ['127.0.0.1:1'] })
  await expect(refused(open)).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
  const link = join(dir, 'link')
  await symlink(dir, link)
  await expect(refused(link)).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
})

test.skipIf(process.getuid?.() !== 0)('a directory of another user is refused', async () => {
  const foreign = join(dir, 'foreign')
  await mkdir(foreign)
  await (await import('node:fs/promises')).chown(foreign, 12_345, 12_345)
  const announcing = local({ dir: foreign }).announce!({ mesh: 'm', id: 'a', addresses: ['127.0.0.1:1'] })
  await expect(announcing).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
})

test('a member whose start fails late leaves no files behind', async () => {
  const { start } = LocalMember.prototype
  vi.spyOn(LocalMember.prototype, 'start').mockImplementation(async function (this: LocalMember) {
    await start.call(this)
    throw new Error('a feature has failed')
  })
  const options = { name: 'failing', listen: '127.0.0.1:0', insecure: true, discovery: [local({ dir })] }
  await expect(createMesh(options)).rejects.toThrow('a feature has failed')
  expect(await readdir(dir)).toEqual([])
})

async function endedPid(): Promise<number> {
  const child = spawn(process.execPath, ['-e', ''])
  await new Promise(resolve => child.once('exit', resolve))
  return child.pid!
}

test('members that start at once share one secret, which only their user can read', async () => {
  const secrets = await Promise.all(Array.from({ length: 20 }, () => sharedSecret(dir)))
  expect(new Set(secrets).size).toBe(1)
  expect(secrets[0]).toMatch(/^[A-Za-z0-9+/]{43}=$/)
  expect(await readdir(dir)).toEqual(['secret'])
  expect((await stat(join(dir, 'secret'))).mode & 0o777).toBe(0o600)
})

test('a member writes the secret again if somebody has removed it, and notices a new one', async () => {
  const secret = await sharedSecret(dir)
  await unlink(join(dir, 'secret'))
  await refreshSecret(dir, secret)
  expect(await sharedSecret(dir)).toBe(secret)
  await unlink(join(dir, 'secret'))
  await sharedSecret(dir)
  await expect(refreshSecret(dir, secret)).rejects.toThrow(/another process has made a new one, so restart/)
})

test('a directory that hangs keeps only one thread of Node', async () => {
  const refresh = secretRefresher(dir, await sharedSecret(dir), noLog)
  const { source } = await announced('a', [])
  let answer = (): void => {}
  const hanging = new Promise<undefined>(resolve => {
    answer = () => resolve(undefined)
  })
  const spies = [vi.spyOn(fs.promises, 'mkdir').mockReturnValue(hanging), vi.spyOn(fs.promises, 'readdir')]
  syncBuiltinESMExports()
  onTestFinished(() => {
    for (const spy of spies) spy.mockRestore()
    syncBuiltinESMExports()
  })
  const work = Promise.all([refresh(), refresh(), refresh(), find(source)])
  await turn()
  const paths = spies.flatMap(spy => spy.mock.calls.map(([path]) => String(path)))
  answer()
  await work
  expect(paths.filter(path => path.startsWith(dir))).toEqual([dir])
})

test('a member makes the directory of the secret again, and warns once while others can write there', async () => {
  const secret = await sharedSecret(dir)
  const warn = vi.fn()
  const refresh = secretRefresher(dir, secret, { ...noLog, warn })
  await unlink(join(dir, 'secret'))
  await chmod(dir, 0o770)
  await refresh()
  await refresh()
  expect(await readdir(dir)).toEqual([])
  await rm(dir, { recursive: true })
  await refresh()
  expect((await stat(dir)).mode & 0o777).toBe(0o700)
  expect(await sharedSecret(dir)).toBe(secret)
  expect(warn.mock.calls).toEqual([[expect.anything(), expect.stringContaining('can be written by others')]])
  expect(warn.mock.calls[0]?.[1]).not.toMatch(/restart/)
})

test.each([
  ['can be read by others', 'x'.repeat(44), 0o644, /others can read it/],
  ['is damaged', 'half', 0o600, /4 bytes instead of 44/]
])('a secret that %s is refused, with the name of its file', async (_, text, mode, expected) => {
  await writeFile(join(dir, 'secret'), text, { mode })
  await expect(sharedSecret(dir)).rejects.toThrow(expected)
  await expect(sharedSecret(dir)).rejects.toThrow(join(dir, 'secret'))
})

// Only Linux has `/proc`, in which a recursive `mkdir` of Node never returns.
test.skipIf(process.platform !== 'linux')('a directory that cannot be made is an error with its path', async () => {
  const announcing = local({ dir: '/proc/shop/members' }).announce?.({ mesh: 'shop', id: 'a', addresses: [] })
  await expect(announcing).rejects.toThrow("mkdir '/proc/shop'")
})

test('no search begins while the disk has not answered the one before', async () => {
  const a = await announced('a', [])
  const b = await announced('b', ['127.0.0.1:2'])
  // A search looks at its signal before each file.
  const reads = vi.spyOn(signal, 'throwIfAborted')
  expect(await Promise.all([find(a.source), find(a.source)])).toEqual([['127.0.0.1:2'], ['127.0.0.1:2']])
  expect(reads).toHaveBeenCalledOnce()
  await b.leave()
  expect(await find(a.source)).toEqual([])
})
