/** `lib/README.md` shows the ways that the code really takes. `npm run docs` writes them anew. */
import { readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { expect, it } from 'vitest'
import { keyOf, products, times, withProducts } from '../scenario/story.ts'
import { Ways } from './ways.ts'

const PAGE = resolve(import.meta.dirname, '../../lib/README.md')

it('the map shows the way of a get, a set, a crash and a join', async () => {
  const ways = await Ways.open()
  const t = await withProducts(4, 1, { backups: 1, backupAcks: 1 })
  for (const key of times(200, String)) await t.until(products(t, 0).set(key, 'old'))
  const cache = products(t, 2)
  const key = keyOf(t, 0)
  await t.until(products(t, 0).set(key, 'old'))
  await t.run('3s')
  await ways.learnRoutine(t)
  const shown: Readonly<Record<string, readonly string[]>> = {
    get: await ways.ofCall(['caller', 'primary', 'caller'], () => t.until(cache.get(key))),
    set: await ways.ofCall(['caller', 'primary', 'backup', 'primary', 'caller'], () => t.until(cache.set(key, 'new'))),
    crash: await ways.ofEvent(t, () => t.crash(3)),
    join: await ways.ofEvent(t, () => t.restart(3))
  }
  const page = readFileSync(PAGE, 'utf8').replace(
    /<!-- way: (\w+) -->[\s\S]*?<!-- end -->/g,
    (_, name: string) => `<!-- way: ${name} -->\n\n\`\`\`text\n${shown[name]?.join('\n')}\n\`\`\`\n\n<!-- end -->`
  )
  await expect(page).toMatchFileSnapshot(PAGE)
})
