import { spawn } from 'node:child_process'
import { once } from 'node:events'
import fs from 'node:fs'
import { chown, mkdtemp, readdir, readFile, rename, rm, stat, utimes, writeFile } from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { nodeDisk } from '../../lib/adapters/disk/node-disk.ts'
import { turn } from '../../lib/adapters/node-runtime.ts'
import { DamagedFile, type Disk } from '../../lib/base/ports/disk.ts'
import { SimDisk } from '../../lib/sim/disk.ts'
import { Process, seededRandom, World } from '../../lib/sim/world.ts'
import { diskSuite } from './disk.suite.ts'
import { settleInRealTime } from './settle.ts'
import { settleInVirtualTime } from './sim-world.ts'

const NOBODY = 65_534
const HOUR_MS = 3_600_000

let folder: string
/** Above all ids that Linux gives. So each of these processes seems to have exited. */
let lastPid = 5_000_000

function nextProcess(path: string, pid = ++lastPid): Disk {
  const disk = nodeDisk(path, 'shop', pid)
  // The system would close the file of a killed process. Node throws if the garbage collector has to.
  onTestFinished(() => disk.discard())
  return disk
}

diskSuite('real', async () => {
  const path = await mkdtemp(join(tmpdir(), 'cachemesh-disk-'))
  return {
    settle: settleInRealTime,
    nextProcess: () => nextProcess(path),
    removeFiles: () => rm(join(path, 'mesh-shop'), { recursive: true }),
    end: () => rm(path, { recursive: true })
  }
})

diskSuite('simulated', async () => {
  const world = new World(turn)
  const disk = new SimDisk(world, seededRandom('disk'))
  let last = new Process('member', 0)
  return {
    settle: settleInVirtualTime(world),
    nextProcess: () => {
      last.alive = false
      last = new Process('member', 0)
      return disk.usedBy(last)
    },
    removeFiles: async () => disk.removeFiles(),
    end: async () => {}
  }
})

describe('files on a real disk', () => {
  beforeEach(async () => {
    folder = await mkdtemp(join(tmpdir(), 'cachemesh-disk-'))
  })
  afterEach(() => rm(folder, { recursive: true }))

  /** Writes ten frames with a sync behind each one, and returns the path of the file. */
  async function writtenFile(): Promise<string> {
    const disk = nextProcess(folder)
    await disk.open(0)
    await disk.begin()
    for (let i = 0; i < 10; i++) {
      await disk.append(Buffer.from(`frame ${i}`))
      await disk.sync()
    }
    const [owner] = await readdir(join(folder, 'mesh-shop'))
    return join(folder, 'mesh-shop', owner as string, '00000001.log')
  }

  async function found(disk: Disk = nextProcess(folder), waitMs = 0): Promise<string[]> {
    const frames: string[] = []
    const left = await disk.open(waitMs)
    for await (const frame of left?.all ?? []) frames.push(Buffer.from(frame).toString())
    return frames
  }

  /** The file and its folder seem to be so old. */
  async function backdate(path: string, ageMs: number): Promise<void> {
    const written = new Date(Date.now() - ageMs)
    for (const each of [path, join(path, '..')]) await utimes(each, written, written)
  }

  async function changed(change: (bytes: Buffer) => Buffer): Promise<void> {
    const path = await writtenFile()
    await writeFile(path, change(await readFile(path)))
  }

  it("are written under Yarn's Plug'n'Play, whose file handles cannot sync", async () => {
    process.versions.pnp = '3'
    onTestFinished(() => void delete process.versions.pnp)
    const handle = await fs.promises.open(folder)
    await handle.close()
    for (const method of ['sync', 'datasync']) {
      const missing = vi.spyOn(Object.getPrototypeOf(handle), method).mockRejectedValue(new Error('not implemented'))
      onTestFinished(() => missing.mockRestore())
    }
    await writtenFile()
    expect(await found()).toHaveLength(10)
  })

  it('belong to this user alone', async () => {
    const { mode } = await stat(await writtenFile())
    expect(mode & 0o777).toBe(0o600)
  })

  it('may end anywhere after a loss of power', async () => {
    const path = await writtenFile()
    const whole = await readFile(path)
    let longest = 0
    for (let length = 0; length <= whole.length; length++) {
      const [owner] = await readdir(join(folder, 'mesh-shop'))
      await writeFile(join(folder, 'mesh-shop', owner as string, '00000001.log'), whole.subarray(0, length))
      const frames = await found()
      expect(frames).toEqual(Array.from({ length: frames.length }, (_, i) => `frame ${i}`))
      expect(frames.length).toBeGreaterThanOrEqual(longest)
      longest = frames.length
    }
    expect(longest).toBe(10)
  })

  it('may end in zeros', async () => {
    await changed(bytes => Buffer.concat([bytes.subarray(0, -5), Buffer.alloc(4_000)]))
    expect(await found()).toHaveLength(9)
  })

  it('are refused if a frame in the middle is damaged', async () => {
    await changed(bytes => {
      bytes[120] = (bytes[120] as number) ^ 1
      return bytes
    })
    await expect(found()).rejects.toThrow(DamagedFile)
  })

  it.each([
    ['00000001.log', 24],
    ['00000002.log', 1],
    ['00000002.log', 20]
  ])('are refused if their process has closed them, and %s has lost %i bytes since', async (file, lostBytes) => {
    await writtenFile()
    const disk = nextProcess(folder)
    await disk.open(0)
    await disk.begin()
    await disk.append(Buffer.from('last'))
    await disk.close()
    const [owner = ''] = await readdir(disk.folder)
    const path = join(disk.folder, owner, file)
    await writeFile(path, (await readFile(path)).subarray(0, -lostBytes))
    await expect(found()).rejects.toEqual(new DamagedFile(`only ${262 - lostBytes} of their 262 bytes are left`))
  })

  it('count if a loss of power has taken the size from their mark', async () => {
    await writeFile(join(await writtenFile(), '../complete'), '')
    expect(await found()).toHaveLength(10)
  })

  it('are refused if another program has written them', async () => {
    await changed(() => Buffer.alloc(500, 'a text'))
    await expect(found()).rejects.toThrow('another program or release has written them')
  })

  it('are read beside the log file of another program', async () => {
    await writeFile(join(await writtenFile(), '../backup.log'), 'a line of text')
    expect(await found()).toHaveLength(10)
  })

  it('are not taken twice by processes of other containers, which start at the same time', async () => {
    const path = await writtenFile()
    const owner = join(path, '..')
    await backdate(path, 10_000)
    await rename(owner, join(owner, '..', 'other-host.4026531836.7.abc'))
    // Both are alive. Otherwise the slower one would take the files of the faster one.
    const found = await Promise.all([process.pid, process.ppid].map(pid => nodeDisk(folder, 'shop', pid).open(0)))
    expect(found.filter(left => left !== undefined)).toHaveLength(1)
  })

  it('of a container that was just killed come before older ones, which a deploy has left', async () => {
    const silentMs = { 'from the deploy': 3_600_000, latest: 2_500 }
    for (const [text, ms] of Object.entries(silentMs)) {
      const disk = nextProcess(folder)
      await disk.begin()
      await disk.append(Buffer.from(text))
      await disk.close()
      const name = (await readdir(disk.folder)).find(one => !one.startsWith('other-host')) as string
      const owner = join(disk.folder, `other-host.${ms}.7.abc`)
      await rename(join(disk.folder, name), owner)
      await rm(join(owner, 'complete'))
      await backdate(join(owner, '00000001.log'), ms)
    }
    expect(await found(nextProcess(folder), 60_000)).toEqual(['latest'])
  })

  it('that a deploy has left do not take the place of discarded ones', async () => {
    await backdate(await writtenFile(), 10_000)
    const disk = nextProcess(folder)
    await disk.begin()
    await disk.discard()
    expect(await found()).toEqual([])
  })

  it('are discarded even if the process has no free file descriptor, so no old value comes back', async () => {
    await writtenFile()
    const disk = nextProcess(folder)
    await disk.open(0)
    await disk.begin()
    await disk.append(Buffer.from('later frame'))
    const listing = vi.spyOn(fs.promises, 'readdir').mockRejectedValue(new Error('EMFILE: too many open files'))
    syncBuiltinESMExports()
    await expect(disk.discard()).rejects.toThrow('EMFILE')
    listing.mockRestore()
    syncBuiltinESMExports()
    expect(await found()).toEqual([])
  })

  it('are left alone while their process runs', async () => {
    const path = await writtenFile()
    const owner = join(path, '..')
    await rename(owner, owner.replace(`.${lastPid}.`, `.${process.ppid}.`))
    expect(await nextProcess(folder).open(0)).toBeUndefined()
    expect(await nextProcess(folder).listOrphaned()).toEqual([])
  })

  it('stay for a process that comes back late after a weekend', async () => {
    await backdate(await writtenFile(), 48 * HOUR_MS)
    const first = nextProcess(folder, process.pid)
    await first.begin()
    await first.dropOlder()
    await first.dropOrphaned([])
    expect(await found()).toHaveLength(10)
  })

  it('are not taken over once their removal has begun', async () => {
    await writtenFile()
    const disk = nextProcess(folder)
    const removal = vi.spyOn(fs.promises, 'rm').mockRejectedValue(new Error('EIO'))
    syncBuiltinESMExports()
    await expect(disk.dropOrphaned(await disk.listOrphaned())).rejects.toThrow('EIO')
    removal.mockRestore()
    syncBuiltinESMExports()
    expect(await found()).toEqual([])
  })

  it('may be removed by many processes at once', async () => {
    await writtenFile()
    const names = await nextProcess(folder).listOrphaned()
    await Promise.all([1, 2, 3, 4].map(() => nextProcess(folder).dropOrphaned(names)))
    expect(await readdir(join(folder, 'mesh-shop'))).toEqual([])
  })

  it.each([
    [23, 1],
    [25, 0]
  ])('that were set aside stay for a day: after %i hours, %i folders are left', async (hours, left) => {
    const path = await writtenFile()
    await backdate(path, hours * HOUR_MS)
    await rename(join(path, '..'), `${join(path, '..')}.set-aside`)
    const disk = nextProcess(folder)
    await disk.dropOrphaned(await disk.listOrphaned())
    expect(await readdir(disk.folder)).toHaveLength(left)
  })

  // Only Linux tells when a process has started. The next test has the rule for other systems.
  it.skipIf(process.platform !== 'linux')('are taken over if another process has got their id', async () => {
    const ended = nextProcess(folder, process.pid)
    await ended.begin()
    await ended.append(Buffer.from('frame'))
    expect(await found()).toEqual([])
    const [name = ''] = await readdir(ended.folder)
    await rename(join(ended.folder, name), join(ended.folder, name.replace(`.${process.pid}.`, `.${process.ppid}.`)))
    expect(await found()).toEqual(['frame'])
    await ended.discard()
  })

  // Only Linux shows a zombie in /proc.
  it.skipIf(process.platform !== 'linux')('are taken over from a zombie', async () => {
    const parent = spawn('sh', ['-c', 'sleep 60 & echo $!; exec sleep 60'])
    onTestFinished(() => void parent.kill())
    const pid = Number(String(await once(parent.stdout, 'data')))
    const killed = nextProcess(folder, pid)
    await killed.begin()
    await killed.append(Buffer.from('frame'))
    process.kill(pid, 'SIGKILL')
    await expect.poll(() => found(), { timeout: 20_000 }).toEqual(['frame'])
    await killed.discard()
  })

  it.skipIf(process.platform !== 'linux')('fail at once where no folder can be made', async () => {
    await expect(nextProcess('/proc/cache').begin()).rejects.toMatchObject({ code: 'ENOENT' })
  })

  it('are taken over after a long silence, even if a process has their id', async () => {
    const path = await writtenFile()
    const owner = join(path, '..')
    await backdate(path, 70_000)
    await rename(owner, owner.replace(`.${lastPid}.`, `.${process.ppid}.`))
    expect(await found()).toHaveLength(10)
  })

  // Only root can give a folder to another user.
  it.skipIf(process.getuid?.() !== 0)('do not count in folders of another user', async () => {
    const owner = join(await writtenFile(), '..')
    await chown(owner, NOBODY, NOBODY)
    expect(await found()).toEqual([])
    const mesh = join(owner, '..')
    await chown(mesh, NOBODY, NOBODY)
    await expect(found()).rejects.toThrow(`${mesh} belongs to another user`)
    await expect(nextProcess(folder).begin()).rejects.toThrow(`${mesh} belongs to another user`)
  })
})

it('a real disk refuses a frame that it could not read again', async () => {
  const path = await mkdtemp(join(tmpdir(), 'cachemesh-disk-'))
  onTestFinished(() => rm(path, { recursive: true }))
  const disk = nextProcess(path)
  await disk.begin()
  await expect(disk.append(new Uint8Array(33 * 1024 ** 2))).rejects.toThrow('at most 33554432 fit')
  await disk.close()
})
