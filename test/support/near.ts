/** Helpers for tests of near copies, in the cache 'products'. */
import { expect } from 'vitest'
import type { Cluster } from '../../lib/testing.ts'
import { products } from './scenario.ts'

export function entryOf(t: Cluster, by: number, key: string) {
  return t.until(products(t, by).getEntry(key))
}

export async function sourceOf(t: Cluster, by: number, key: string): Promise<string | undefined> {
  return (await entryOf(t, by, key))?.from
}

/** The member reads a stored value, and then its copy of it. */
export async function hold(t: Cluster, by: number, key: string): Promise<void> {
  await t.until(products(t, by).get(key))
  expect(await sourceOf(t, by, key)).toBe('near')
}
