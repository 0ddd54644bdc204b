import { beforeEach, describe, expect, it } from 'vitest'
import { seededRandom } from '../../../lib/sim/world.ts'
import { Slab } from '../../../lib/store/slab.ts'

const OFFSET_MASK = (1 << 18) - 1
const MB = 1024 ** 2

/** The cell of each record. All its words are the id of the record. */
let cells: Map<number, { cell: number; words: number }>
let slab: Slab
let copiedCells: number
let liveBytes: number
let droppedBytes: number

beforeEach(() => {
  cells = new Map()
  copiedCells = 0
  liveBytes = 0
  droppedBytes = 0
  slab = new Slab({
    cellWordsOf: id => (cells.get(id) as { words: number }).words,
    cellMoved: (id, cell) => {
      copiedCells++
      ;(cells.get(id) as { cell: number }).cell = cell
    },
    dropBlock: block => {
      droppedBytes += block.length
    }
  })
})

function add(id: number, words: number): void {
  const cell = slab.add(id, words)
  cells.set(id, { cell, words })
  liveBytes += words * 4
  slab.wordsOf(cell).fill(id, (cell & OFFSET_MASK) + 1, (cell & OFFSET_MASK) + words)
}

function remove(id: number): void {
  const { cell, words } = cells.get(id) as { cell: number; words: number }
  slab.remove(cell, words)
  cells.delete(id)
  liveBytes -= words * 4
}

function compact(): void {
  for (let i = 0; i < 10_000 && slab.isCompactionDue; i++) slab.compact(1_000)
  expect(slab.isCompactionDue).toBe(false)
}

function expectIntact(): void {
  const isWhole = ([id, { cell, words }]: [number, { cell: number; words: number }]): boolean => {
    const at = cell & OFFSET_MASK
    return slab
      .wordsOf(cell)
      .subarray(at, at + words)
      .every(word => word === id)
  }
  expect([...cells].filter(one => !isWhole(one))).toEqual([])
}

describe('a slab', () => {
  it('is small while it holds little', () => {
    add(1, 30)
    expect(slab.bytes).toBeLessThanOrEqual(64 * 1024)
  })

  it('compacts when many cells are dead, and leaves the others intact', () => {
    for (let id = 1; id <= 100_000; id++) add(id, 20 + (id % 17))
    const full = slab.bytes
    for (let id = 1; id <= 100_000; id++) if (id % 4 !== 0) remove(id)
    expect(slab.bytes).toBeGreaterThan(full * 0.9)
    compact()
    expectIntact()
    expect(slab.bytes).toBeLessThan(liveBytes * 1.12 + 4 * MB)
    expect(copiedCells).toBeLessThanOrEqual(50_000)
  })

  it('releases a segment at once when all its cells are dead', () => {
    for (let id = 1; id <= 100_000; id++) add(id, 30)
    for (let id = 1; id <= 100_000; id++) remove(id)
    expect(slab.bytes).toBeLessThanOrEqual(4 * MB)
    expect(copiedCells).toBe(0)
    expect(droppedBytes).toBeGreaterThan(10 * MB)
  })

  it('uses the same memory for large cells after small ones, and the other way round', { tags: ['long'] }, () => {
    const most = 100_000
    for (let id = 1; id <= most; id++) add(id, 25)
    const small = slab.bytes
    for (let turn = 0; turn < 4; turn++) {
      const words = turn % 2 === 0 ? 1_000 : 25
      const present = [...cells.keys()]
      let next = Math.max(...present) + 1
      for (const id of present) {
        remove(id)
        if (liveBytes + words * 4 <= small) add(next++, words)
        slab.compact(words)
      }
      expect(slab.bytes).toBeLessThan(small * 1.12 + 4 * MB)
    }
    expectIntact()
  })

  it('fills the holes of overwrites whose length varies, and so copies few cells', () => {
    const random = seededRandom('overwrites')
    const keys = 5_000
    const overwrites = 20_000
    for (let id = 1; id <= keys; id++) add(id, 100 + random.integer(40))
    for (let done = 0; done < overwrites; done++) {
      const id = 1 + random.integer(keys)
      const words = 100 + random.integer(40)
      remove(id)
      add(id, words)
      slab.compact(words)
    }
    expectIntact()
    expect(copiedCells).toBeLessThan(overwrites / 2)
  })

  it('leaves the bytes of a removed cell alone until the next add', () => {
    add(7, 30)
    const view = slab.viewOf((cells.get(7) as { cell: number }).cell, 29 * 4)
    const before = view.slice()
    remove(7)
    expect(view).toEqual(before)
    add(8, 30)
    expect(view).not.toEqual(before)
  })

  it('fills no hole of a segment that is being compacted, or whose index is in use again', () => {
    const random = seededRandom('holes')
    let next = 1
    for (let turn = 0; turn < 30; turn++) {
      for (let i = 0; i < 300; i++) {
        add(next++, 200 + random.integer(8))
        slab.compact(10)
      }
      for (const id of [...cells.keys()]) if (random.integer(3) > 0) remove(id)
      slab.compact(100)
    }
    compact()
    expectIntact()
  })

  it('compacts as fast as puts need it, with a little work for each', { tags: ['long'] }, () => {
    const random = seededRandom('slab')
    for (let id = 1; id <= 50_000; id++) add(id, 30)
    let most = 0
    const ids = [...cells.keys()]
    for (let id = 50_001; id <= 250_000; id++) {
      const at = random.integer(ids.length)
      remove(ids[at] as number)
      ids[at] = id
      add(id, 30)
      const before = copiedCells
      slab.compact(30)
      most = Math.max(most, copiedCells - before)
    }
    expectIntact()
    expect(slab.bytes).toBeLessThan(liveBytes * 1.12 + 4 * MB)
    expect(most).toBeLessThan(20)
  })
})
