/** The pages that users read: the README, the guides and the reference. */
import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'

/** Paths below `root`, the README first. */
export function pagesOf(root: string): string[] {
  const docs = 'lib/docs'
  const found = existsSync(join(root, docs)) ? readdirSync(join(root, docs), { recursive: true, encoding: 'utf8' }) : []
  const pages = found.filter(name => name.endsWith('.md')).sort()
  return ['README.md', ...pages.map(name => `${docs}/${name}`)]
}
