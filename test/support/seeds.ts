/** Random histories: the first one in `npm test`, and all of them in `npm run test:all`. */
import { it } from 'vitest'

export function withSeeds(
  name: string,
  { from, count }: { from: number; count: number },
  test: (seed: number) => Promise<void>
): void {
  for (let seed = from; seed < from + count; seed++)
    it(`${name} (seed ${seed})`, { tags: seed === from ? [] : ['long'] }, () => test(seed))
}
