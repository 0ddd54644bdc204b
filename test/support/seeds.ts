/** Random histories: all of them in CI, and the first one in `npm test`, unless it `isLong` too. */
import { it } from 'vitest'

export function withSeeds(
  name: string,
  { from, count, isLong }: { from: number; count: number; isLong?: true },
  test: (seed: number) => Promise<void>
): void {
  for (let seed = from; seed < from + count; seed++)
    it(`${name} (seed ${seed})`, { tags: seed === from && !isLong ? [] : ['long'] }, () => test(seed))
}
