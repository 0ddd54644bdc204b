/** What splits, lost machines, scaling and outages of the database cost an application that has a witness. */
import { expect, it } from 'vitest'
import type { Cluster, CutKind } from '../../../lib/testing.ts'
import { times } from '../../support/scenario.ts'
import { Webshop } from '../../support/webshop.ts'

interface Story {
  readonly name: string
  /** The processes that run at first. */
  readonly size: number
  /** Further processes, which the story starts. */
  readonly spare?: number
  /** Without it, the processes find each other only through the witness. */
  readonly hasDns?: boolean
  /** The longest time without a confirmed write. Default 5 s. */
  readonly gapMsMax?: number
  play(t: Cluster, shop: Webshop): Promise<void>
}

function split(a: readonly number[], b: readonly number[], kind: CutKind = 'silent', ms = 20_000): Story['play'] {
  return t => {
    t.cut(a, b, kind)
    return t.run(ms)
  }
}

function start(t: Cluster, ...indexes: number[]): void {
  for (const index of indexes) t.restart(index)
}

/** Replaces each old process by a new one. */
async function deploy(shop: Webshop, old: readonly number[], next: readonly number[]): Promise<void> {
  for (const [i, index] of old.entries()) {
    shop.t.restart(next[i] as number)
    await shop.t.run('8s')
    await shop.stop(index)
  }
  await shop.t.run('3s')
}

const STORIES: readonly Story[] = [
  { name: 'a split of 3 and 2', size: 5, play: split([0, 1], [2, 3, 4]) },
  { name: 'a split of 3 and 2 by a firewall that rejects', size: 5, play: split([0, 1], [2, 3, 4], 'refuse') },
  { name: 'a split of 3 and 2 for 90 s', size: 5, play: split([0, 1], [2, 3, 4], 'silent', 90_000) },
  { name: 'a split of 1 and 1', size: 2, play: split([0], [1]) },
  { name: 'a split of 1 and 1 by a firewall that rejects', size: 2, play: split([0], [1], 'refuse') },
  { name: 'a split of 2 and 2 by a firewall that rejects', size: 4, play: split([0, 1], [2, 3], 'refuse') },
  {
    name: 'a split after scaling from 3 to 6',
    size: 3,
    spare: 3,
    play: async (t, shop) => {
      start(t, 3, 4, 5)
      await t.run('5s')
      await split([0, 1, 3], [2, 4, 5])(t, shop)
    }
  },
  {
    name: 'three new processes on the smaller side',
    size: 3,
    spare: 3,
    play: async t => {
      t.cut([0, 3, 4, 5], [1, 2])
      await t.run('6s')
      start(t, 3, 4, 5)
      await t.run('24s')
    }
  },
  {
    name: 'a deploy of the larger side',
    size: 3,
    spare: 2,
    play: async (t, shop) => {
      t.cut([0], [1, 2, 3, 4])
      await t.run('6s')
      await deploy(shop, [1, 2], [3, 4])
    }
  },
  {
    name: 'new processes behind a closed port',
    size: 2,
    spare: 2,
    play: async t => {
      t.cut([0, 1], [2, 3])
      start(t, 2, 3)
      await t.run('30s')
    }
  },
  ...(['silent', 'refuse'] as const).map(kind => ({
    name: `one of 2 loses its whole network (${kind})`,
    size: 2,
    play: (t: Cluster, shop: Webshop) => {
      t.cutWitness([0], kind)
      return split([0], [1], kind)(t, shop)
    }
  })),
  {
    name: 'scaling from 5 to 1',
    size: 5,
    gapMsMax: 1_000,
    play: async (_, shop) => {
      for (const index of [0, 1, 2, 3]) await shop.stop(index)
    }
  },
  ...[0, 1].map(index => ({
    name: `a crash of process ${index} of 2`,
    size: 2,
    gapMsMax: 1_000,
    play: async (t: Cluster) => t.crash(index)
  })),
  { name: 'a lost machine of 3', size: 3, play: async t => t.losePower(0) },
  ...[0, 1].map(index => ({
    name: `the lost machine ${index} of 2`,
    size: 2,
    play: async (t: Cluster) => t.losePower(index)
  })),
  ...[2, 3].map(size => ({
    name: `a crash of one of ${size} while the witness is down`,
    size,
    gapMsMax: 1_000,
    play: async (t: Cluster) => {
      t.cutWitness()
      await t.run('15s')
      t.crash(0)
      await t.run('15s')
    }
  })),
  {
    name: 'a split while the witness is down',
    size: 3,
    play: async (t, shop) => {
      t.cutWitness()
      await t.run('15s')
      await split([0], [1, 2])(t, shop)
      t.healWitness()
      await t.run('15s')
    }
  },
  {
    name: 'a deploy while the witness is down, with DNS',
    size: 2,
    spare: 2,
    hasDns: true,
    gapMsMax: 1_000,
    play: (t, shop) => {
      t.cutWitness()
      return deploy(shop, [0, 1], [2, 3])
    }
  }
]

it.each(STORIES)('$name costs no read and no confirmed item', { tags: ['long'] }, async story => {
  const { size, spare = 0, hasDns = false, gapMsMax = 5_000 } = story
  const shop = new Webshop(size + spare, { seed: 15_101, newIds: true, witness: true, ...(!hasDns && { seeds: [] }) })
  const { t } = shop
  for (const index of times(spare, i => size + i)) t.crash(index)
  await t.run('3s')
  void shop.open()
  await t.run('3s')
  await story.play(t, shop)
  t.heal()
  t.healWitness()
  await t.run('12s')
  expect(await shop.close()).toEqual({ staleReads: 0, failedGets: 0, lostItems: 0 })
  expect(shop.longestGapMs).toBeLessThan(gapMsMax)
  expect(t.meshes.filter((member, index) => t.isAlive(index) && !member.hasQuorum)).toEqual([])
})

it('without a witness, a split costs both', { tags: ['long'] }, async () => {
  const shop = new Webshop(2, { seed: 15_102 })
  await shop.t.run('3s')
  void shop.open()
  await split([0], [1])(shop.t, shop)
  shop.t.heal()
  await shop.t.run('12s')
  const { staleReads, lostItems } = await shop.close()
  expect(Math.min(staleReads, lostItems)).toBeGreaterThan(0)
})
