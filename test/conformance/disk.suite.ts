import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { type Disk, FilesTaken, type LeftFrames } from '../../lib/base/ports/disk.ts'
import type { Settle } from './settle.ts'
import { during } from './settle.ts'

/** One place for files, with processes that come and go. */
export interface DiskWorld {
  readonly settle: Settle
  /** Another process starts, after the one before has exited. */
  nextProcess(): Disk
  /** Somebody removes the files while their process runs. */
  removeFiles(): Promise<void>
  end(): Promise<void>
}

const WAIT_MS = 5_000
const bytesOf = (text: string): Uint8Array => new TextEncoder().encode(text)

/** Checks the guarantees in `lib/base/ports/disk.ts`. The names of the tests begin with the number of a guarantee. */
export function diskSuite(name: string, makeWorld: () => Promise<DiskWorld>): void {
  describe(`disk: ${name}`, () => {
    let world: DiskWorld
    beforeEach(async () => {
      world = await makeWorld()
    })
    afterEach(() => world.end())

    const done = <T>(work: Promise<T>): Promise<T> => during(world.settle, work, 'the disk')

    async function begun(): Promise<Disk> {
      const disk = world.nextProcess()
      await done(disk.open(WAIT_MS))
      await done(disk.begin())
      return disk
    }

    async function append(disk: Disk, ...texts: string[]): Promise<void> {
      for (const text of texts) await done(disk.append(bytesOf(text)))
    }

    /** The frames that the next process finds. */
    async function found(which: keyof LeftFrames = 'all'): Promise<string[] | undefined> {
      const left = await done(world.nextProcess().open(WAIT_MS))
      if (left === undefined) return undefined
      const texts: string[] = []
      const frames = left[which][Symbol.asyncIterator]()
      for (let next = await done(frames.next()); next.done !== true; next = await done(frames.next()))
        texts.push(new TextDecoder().decode(next.value))
      return texts
    }

    test('1: the first process finds nothing', async () => {
      expect(await found()).toBeUndefined()
    })

    test('2: the next process gets all frames in their order, however large they are', async () => {
      const disk = await begun()
      const texts = ['one', '', 'x'.repeat(3_000_000), 'four']
      await append(disk, ...texts)
      expect(await found()).toEqual(texts)
    })

    test('2: frames of all files come, the oldest first', async () => {
      const first = await begun()
      await append(first, 'a')
      await done(first.begin())
      await append(first, 'b')
      const second = await begun()
      await append(second, 'c')
      expect(await found()).toEqual(['a', 'b', 'c'])
    })

    test('2: the frames of the latest file may be read alone', async () => {
      await append(await begun(), 'a')
      await append(await begun(), 'b', 'c')
      expect(await found('latest')).toEqual(['b', 'c'])
    })

    test('3: frames of a disk that was closed survive', async () => {
      const disk = await begun()
      await append(disk, 'a')
      await done(disk.close())
      expect(await found()).toEqual(['a'])
    })

    test('4: begin and dropOlder leave the frames since begin', async () => {
      const disk = await begun()
      await append(disk, 'old')
      await done(disk.begin())
      await append(disk, 'new')
      await done(disk.dropOlder())
      expect(await found()).toEqual(['new'])
    })

    test('6: dropOrphaned removes the named files, and no others', async () => {
      await append(await begun(), 'spare')
      const disk = world.nextProcess()
      await done(disk.begin())
      await append(disk, 'own')
      await done(disk.dropOrphaned([]))
      const names = await done(disk.listOrphaned())
      expect(names).toHaveLength(1)
      await done(disk.dropOrphaned(names))
      expect(await done(disk.listOrphaned())).toEqual([])
      expect(await found()).toEqual(['own'])
    })

    test('6: dropOrphaned leaves files that a process has taken over since they were listed', async () => {
      await append(await begun(), 'a')
      const names = await done(world.nextProcess().listOrphaned())
      await append(await begun(), 'b')
      await done(world.nextProcess().dropOrphaned(names))
      expect(await found()).toEqual(['a', 'b'])
    })

    test('sync tells that the files are gone, and the process may begin again', async () => {
      const disk = await begun()
      await append(disk, 'old')
      await world.removeFiles()
      await append(disk, 'lost')
      await expect(done(disk.sync())).rejects.toThrow(FilesTaken)
      await done(disk.discard())
      await done(disk.begin())
      await append(disk, 'new')
      expect(await found()).toEqual(['new'])
    })

    test('discard removes everything, and the process may begin again', async () => {
      const disk = await begun()
      await append(disk, 'old')
      await done(disk.discard())
      await done(disk.begin())
      await append(disk, 'new')
      expect(await found()).toEqual(['new'])
    })
  })
}
