import { describe, expect, it, vi } from 'vitest'
import type { Mesh, MeshEvents } from '../../../lib/api/mesh.ts'
import { rankedMembers } from '../../support/copied.ts'
import { formed, keyOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

/** Two members that cannot reach each other, while both reach all others. */
describe('a broken path between two members', () => {
  it('is replaced by a relay within 3 s, costs one load for each key, and is used again after it heals', {
    tags: ['long']
  }, async () => {
    const loads = new Map<string, number>()
    const warnings: MeshEvents['warning'][] = []
    const t = await formed(3, {
      seed: 7_310,
      start: (member, index) => {
        if (index === 0) member.on('warning', warning => warnings.push(warning))
        const load = async (key: string) => {
          loads.set(key, (loads.get(key) ?? 0) + 1)
          return key
        }
        member.cache('products', { ttl: '1h', backups: 0, load })
      }
    })
    const products = mesh(t, 0).cache<string>('products')
    const key = keyOf(t, 1)
    await t.until(products.set(key, 'before'))

    t.cut([0], [1])
    await t.run('3s')
    await t.until(products.set(key, 'during'), '50ms')
    expect(await t.until(mesh(t, 1).cache('products').get(key), '50ms')).toBe('during')
    const missing = times(10, i => `missing-${i}`)
    for (const member of t.meshes) await t.until(member.cache('products').getMany(missing), '1s')
    expect([...loads.values()]).toEqual(times(10, () => 1))

    await t.run('1m')
    expect(warnings.map(({ code, message }) => [code, message])).toEqual([
      [
        'CACHEMESH_RELAYED',
        expect.stringMatching(/member-0\[1\], cannot reach member-1\[2\], .* member-1:7700: .* through member-2\[3\] /)
      ]
    ])
    expect(t.meshes.map(({ members }) => members.length)).toEqual([3, 3, 3])
    const [, b, relay] = t.meshes.map(({ id }) => id)
    const relays = () => mesh(t, 0).members.map(member => [member.id, member.relay])
    expect(relays().sort()).toEqual(t.meshes.map(({ id }) => [id, id === b ? relay : undefined]))
    expect(await t.until(products.explain(key))).toMatchObject({ primary: b, relay })

    t.heal()
    await t.run('15s')
    expect(relays().map(([, relay]) => relay)).toEqual([undefined, undefined, undefined])
    t.cut([0, 1], [2])
    expect(await t.until(products.get(key), '50ms')).toBe('during')
  })

  it('gets the next relay at once if its relay leaves', async () => {
    const t = await withProducts(4, 7_311)
    const key = keyOf(t, 1)
    t.cut([0], [1])
    await t.run('5s')
    const relay = mesh(t, 0).members.find(member => member.relay !== undefined)?.relay
    await t.until((t.meshes.find(({ id }) => id === relay) as Mesh).leave())
    await t.run('50ms')
    await t.until(products(t, 0).set(key, 'value'), '300ms')
  })

  it('gets a relay as soon as others hear the peer, while a dial still waits for its answer', async () => {
    const t = await withProducts(3, 7_312)
    t.cut([0], [1])
    t.disconnect(0, 1)
    t.disconnect(1, 0)
    await t.until(products(t, 0).set(keyOf(t, 1), 'value'), '1s')
  })
})

it('a broken path between two hosts costs no member its place, if only one member is on a third host', {
  tags: ['long']
}, async () => {
  const left = times(7, i => i)
  const right = times(7, i => 7 + i)
  const t = await formed(15, { seed: 7_313, options: index => ({ host: `host-${Math.floor(index / 7)}` }) })
  const departed: string[] = []
  for (const member of t.meshes) member.on('leave', ({ id }) => departed.push(id))
  t.cut(left, right)
  await t.run('10s')
  expect(departed).toEqual([])
  expect(t.meshes.flatMap(({ members }) => members.filter(({ relay }) => relay !== undefined))).toHaveLength(2 * 7 * 7)
})

it('a late batch reveals a broken path in a large mesh, where pings are rare', { tags: ['long'] }, async () => {
  const t = await withProducts(24, 7_319)
  await t.run('5s')
  const [primary, backup] = rankedMembers(t)('k') as [number, number]
  t.cut([primary], [backup])
  await t.until(products(t, primary).set('k', 'value'))
  await t.run('3500ms')
  expect(mesh(t, primary).stats().partitionsWithoutBackup).toBe(0)
})

it('the relay is a data member, and not the busy application on its host', async () => {
  const DATA_MEMBER = 4
  const APPLICATION = 5
  const options = (index: number) => ({ host: `host-${Math.floor(index / 2)}`, weight: 1 - (index % 2) })
  const t = await formed(6, { seed: 7_314, options })
  t.slow(APPLICATION, '50ms')
  t.cut([0, 1], [2, 3])
  await t.run('6s')
  const relays = t.meshes.flatMap(({ members }) => members.flatMap(({ relay }) => relay ?? []))
  expect(relays).toEqual(times(8, () => mesh(t, DATA_MEMBER).id))
})

describe('a silent link', () => {
  it.each([2, 5])('is made anew without a split, if a firewall forgets all connections of %i members', async size => {
    const t = await withProducts(size, 7_315)
    const departed: string[] = []
    for (const member of t.meshes) member.on('leave', ({ id }) => departed.push(id))
    const send = t.network.send.bind(t.network)
    const sent = vi.spyOn(t.network, 'send')
    await t.run('10s')
    const forgotten = new Set(sent.mock.calls.map(([, link]) => link))
    sent.mockImplementation((from, link, lane, frame) => forgotten.has(link) || send(from, link, lane, frame))
    await t.until(products(t, 0).set(keyOf(t, 1), 'value'))
    await t.run('10s')
    expect(departed).toEqual([])
  })

  it('is made anew only once, so a peer that answers nothing but dials is declared dead', async () => {
    const t = await withProducts(2, 7_317)
    await t.run('10s')
    await t.until(t.partsOf(1).membership.stop())
    await t.run('7s')
    expect(mesh(t, 0).members).toHaveLength(1)
  })

  it('costs a peer that stalls again and again one handshake in 10 s', async () => {
    const t = await withProducts(2, 7_318)
    await t.run('10s')
    const dials = vi.spyOn(t.network, 'connect')
    for (let stalls = 0; stalls < 3; stalls++) {
      t.pause(1)
      await t.run('2400ms')
      t.resume(1)
      await t.run('600ms')
    }
    expect(dials).toHaveBeenCalledTimes(1)
  })

  it('stays if its peer has only paused', async () => {
    const t = await withProducts(2, 7_316)
    await t.run('10s')
    t.pause(1)
    await t.run('2700ms')
    t.resume(1)
    await t.run('5s')
    expect(t.meshes.map(member => member.stats().linksSilentTotal)).toEqual([0, 0])
  })

  it('gets a relay before minMembers refuses calls, also if its path has come back lately', async () => {
    const t = await formed(3, {
      seed: 7_322,
      options: { minMembers: 3 },
      start: member => member.cache('products', { ttl: '1h' })
    })
    const key = keyOf(t, 0)
    t.cut([0], [1])
    for (const from of [0, 1]) watch(t, products(t, from).get(keyOf(t, 1 - from)))
    await t.run('800ms')
    t.heal()
    await t.run('1s')
    t.cut([0], [1])
    for (let i = 0; i < 40; i++, await t.run('100ms')) await t.until(products(t, 0).set(key, 'value'))
  })

  it('stays if a peer wakes, and another member hears that first', { tags: ['long'] }, async () => {
    const t = await withProducts(10, 7_317)
    for (let stallMs = 1_500; stallMs < 2_500; stallMs += 50) {
      t.pause(1)
      await t.run(stallMs)
      t.resume(1)
      await t.run('3s')
    }
    expect(t.meshes.filter(member => member.stats().linksSilentTotal > 0)).toHaveLength(0)
  })
})

describe('a primary that sends all the time, and hears nothing', () => {
  async function deafPrimary(options: Parameters<typeof withProducts>[2]) {
    const t = await withProducts(3, 7_320, { near: false, ...options })
    await t.run('6s')
    const keys = keysOf(t, 0, 20)
    const keyOfReader = keyOf(t, 1)
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'stored'])))
    t.cutOneWay([1], [0])
    async function whileItSends<T>(read: Promise<T>): Promise<T | undefined> {
      const watched = watch(t, read)
      for (const i of times(25, i => i)) {
        watch(t, products(t, 0).set(keyOfReader, i))
        await t.run(10)
      }
      return watched.value
    }
    return { reader: products(t, 1), keys, whileItSends }
  }

  it('is replaced by its backup for a get without a loader', async () => {
    const { reader, keys, whileItSends } = await deafPrimary({ backups: 1 })
    expect(await whileItSends(reader.get(keys[0] as string))).toBe('stored')
  })

  it.each([
    [1, 'stored'],
    [0, 'loaded']
  ])('does not hold up a getMany (backups: %i)', async (backups, value) => {
    const { reader, keys, whileItSends } = await deafPrimary({ backups, load: async () => 'loaded' })
    expect(await whileItSends(reader.getMany(keys))).toEqual(keys.map(() => value))
  })
})
