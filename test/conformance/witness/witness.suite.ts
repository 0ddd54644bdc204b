import { beforeEach, describe, expect, onTestFinished, test } from 'vitest'
import type { Witness, WitnessConnection, WitnessRow } from '../../../lib/base/ports/witness.ts'

const RACERS = 6
const RACES = 20

/** Each test has meshes of its own, because a real database is shared by several suites. */
let meshCount = 0

/** Checks the guarantees in `lib/base/ports/witness.ts`. `witnessOf` may return the same witness each time. */
export function witnessSuite(name: string, witnessOf: () => Witness): void {
  describe(`witness: ${name}`, () => {
    let witness: Witness
    let mesh: string
    beforeEach(() => {
      witness = witnessOf()
      mesh = `shop-${++meshCount}`
    })

    async function open(scope = { mesh, region: '' }): Promise<WitnessConnection> {
      const connection = await witness.connect(scope)
      onTestFinished(() => connection.close())
      return connection
    }

    test('a new mesh has no rows', async () => {
      expect(await rowsOf(await open())).toEqual([])
    })

    test('every connection sees a write that has resolved', async () => {
      const [writer, reader] = [await open(), await open()]
      for (let version = 1; version <= 3; version++) {
        const row = { id: 'a', version, data: `data ${version}` }
        await writer.write(row)
        expect([await rowsOf(reader), await rowsOf(writer)]).toStrictEqual([[row], [row]])
      }
    })

    test('a row outlives the connection that wrote it', async () => {
      const writer = await witness.connect({ mesh, region: '' })
      await writer.write({ id: 'a', version: 1, data: 'kept' })
      await writer.close()
      expect(await rowsOf(await open())).toEqual([{ id: 'a', version: 1, data: 'kept' }])
    })

    test('only a higher version replaces a row, and the others get no error', async () => {
      const connection = await open()
      await connection.write({ id: 'a', version: 9, data: 'first' })
      await connection.write({ id: 'a', version: 9, data: 'same' })
      await connection.write({ id: 'a', version: 8, data: 'lower' })
      expect(await rowsOf(connection)).toEqual([{ id: 'a', version: 9, data: 'first' }])
      await connection.write({ id: 'a', version: 11, data: 'higher' })
      expect(await rowsOf(connection)).toEqual([{ id: 'a', version: 11, data: 'higher' }])
    })

    test('of all that write the same version at once, exactly one reads its own row', async () => {
      const racers = await Promise.all(Array.from({ length: RACERS }, () => open()))
      for (let version = 1; version <= RACES; version++) {
        const seen = await Promise.all(
          racers.map(async (racer, i) => {
            await racer.write({ id: 'voters', version, data: `racer ${i}` })
            return rowsOf(racer)
          })
        )
        expect(seen[0]).toEqual([{ id: 'voters', version, data: expect.stringMatching(/^racer/) }])
        expect(seen).toEqual(racers.map(() => seen[0]))
      }
    })

    test('remove deletes one row, may be repeated, and lets any version follow', async () => {
      const connection = await open()
      const other = { id: 'b', version: 1, data: '' }
      await connection.write({ id: 'a', version: 5, data: 'old' })
      await connection.write(other)
      await connection.remove('a')
      await connection.remove('a')
      expect(await rowsOf(connection)).toEqual([other])
      await connection.write({ id: 'a', version: 1, data: 'new' })
      expect(await rowsOf(connection)).toEqual([{ id: 'a', version: 1, data: 'new' }, other])
    })

    test('meshes and regions are kept apart', async () => {
      const scopes = [
        { mesh, region: '' },
        { mesh, region: 'eu' },
        { mesh, region: 'EU' },
        { mesh: mesh.toUpperCase(), region: '' },
        { mesh: `${mesh}e`, region: 'u' },
        { mesh: `${mesh}/eu`, region: '' },
        { mesh: `${mesh}' 🛒`, region: 'zürich' }
      ]
      const connections = await Promise.all(scopes.map(open))
      const rows = scopes.map((_, i) => ({ id: 'voters', version: 1, data: `scope ${i}` }))
      for (const [i, connection] of connections.entries()) await connection.write(rows[i] as WitnessRow)
      await connections[0]?.remove('voters')
      expect(await Promise.all(connections.map(rowsOf))).toEqual(rows.map((row, i) => (i === 0 ? [] : [row])))
    })

    test('ids, versions and data come back unchanged, up to their limits', async () => {
      const connection = await open()
      const rows = [
        { id: 'A', version: 1, data: String.raw`{ "b": 1,  "a": "'\n\\ ? $1 ü 🛒" } ` },
        { id: 'a', version: Number.MAX_SAFE_INTEGER, data: 'null' },
        { id: 'x'.repeat(128), version: 2 ** 32, data: 'y'.repeat(1_000_000) }
      ]
      for (const row of rows) await connection.write(row)
      expect(await rowsOf(connection)).toStrictEqual(rows)
    })
  })
}

async function rowsOf(connection: WitnessConnection): Promise<WitnessRow[]> {
  return (await connection.read()).toSorted((a, b) => (a.id < b.id ? -1 : 1))
}
