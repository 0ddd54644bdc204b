/** The code on the page about the witness. The tests run it, so that the page cannot be wrong. */
import { readFileSync } from 'node:fs'

const PAGE = readFileSync(new URL('../../../lib/docs/features/witness.md', import.meta.url), 'utf8')

/** The first block of code that contains this text. */
export function blockWith(text: string): string {
  const block = [...PAGE.matchAll(/^```.+\n([\s\S]*?)^```/gm)].find(([, code]) => code?.includes(text))?.[1]
  if (block === undefined) throw new Error(`Expected a block with '${text}' in witness.md. Adapt the test to the page.`)
  return block
}
