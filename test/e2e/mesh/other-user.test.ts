/**
 * Another user of the host cannot join, read or split a mesh without options, nor plant values in its files. Only root can
 * become another user.
 *
 * @module-tag long
 */
import { execFileSync } from 'node:child_process'
import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync
} from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { addressOf, allReady, type MemberProcess, Processes, until } from '../processes.ts'

const NOBODY = 65_534
const SOMEBODY = 4_001

let processes: Processes

beforeEach(() => {
  processes = new Processes()
  // Everybody may write there, as in the temporary directory of a system.
  chmodSync(processes.dir, 0o1777)
})

afterEach(() => processes.end())

// Only root can start a process as another user. CI runs as root.
describe.skipIf(process.getuid?.() !== 0)('a mesh without options', () => {
  it('refuses processes of another user, although they know its name and its port', async () => {
    const members = await processes.mesh(2, { name: 'shop' })
    await members[0]?.ask('read', { how: 'get', keys: ['cart of ann'], times: 1 })
    const intruder = processes.start()
    await intruder.ask('become', NOBODY)
    await intruder.ask('create', { name: 'shop', seeds: await Promise.all(members.map(addressOf)) })
    await until('the intruder is refused', async () => {
      const stats = await Promise.all(members.map(member => member.ask('stats')))
      return stats.some(({ authFailuresTotal }) => authFailuresTotal > 0)
    })
    expect(await intruder.ask('members')).toHaveLength(1)
    for (const member of members) expect(await member.ask('members')).toHaveLength(2)
  })

  it('is not split by another user who takes its directory first', async () => {
    const taken = join(processes.dir, 'cachemesh-0')
    mkdirSync(taken)
    chownSync(taken, NOBODY, NOBODY)
    const members: MemberProcess[] = await processes.mesh(2, { name: 'shop' })
    expect(existsSync(join(processes.dir, 'cachemesh-0-1', 'secret'))).toBe(true)
    rmSync(taken, { recursive: true })
    members.push(await processes.member({ name: 'shop' }))
    await allReady(members, 3)
  })

  it('reads no values that another user has planted, and harms no file behind a link there', async () => {
    const persist = join(processes.dir, 'files')
    const memberOf = async (uid: number): Promise<MemberProcess> => {
      const member = processes.start()
      await member.ask('become', uid)
      await member.ask('create', { name: 'shop', persist })
      return member
    }
    const intruder = await memberOf(NOBODY)
    await intruder.ask('set', 'user', 'admin')
    await intruder.ask('leave')
    await intruder.kill()
    const file = join(processes.dir, 'private')
    writeFileSync(file, 'precious')
    chownSync(file, SOMEBODY, SOMEBODY)
    const mesh = join(persist, 'mesh-shop')
    symlinkSync(file, join(mesh, readdirSync(mesh)[0] as string, 'in-use'))
    execFileSync('chmod', ['-R', 'a+rwX', persist])
    const member = await memberOf(SOMEBODY)
    expect(await member.ask('read', { how: 'get', cache: 'plain', keys: ['user'], times: 1 })).toEqual({ '{}': 1 })
    expect(readFileSync(file, 'utf8')).toBe('precious')
    expect(member.stderr).toContain(`${persist} belongs to another user`)
  })
})
