/**
 * The Markdown files that the site shows, and the address of each. No text of them is copied: the site reads the files
 * where GitHub shows them too.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

export const ROOT = join(import.meta.dirname, '..')
const DOCS = 'lib/docs'
const INDEX = `${DOCS}/README.md`
/** A longer group of the sidebar is collapsed, unless it has the current page. */
const OPEN_ITEMS_MAX = 12

/** The last group of the sidebar, in its order. */
const PROJECT = {
  'demo/auction/README.md': 'project/complete-application',
  'CHANGELOG.md': 'project/changelog',
  'CONTRIBUTING.md': 'project/contributing',
  'lib/README.md': 'project/map',
  'test/sim/README.md': 'project/simulator'
}

const guides = readdirSync(join(ROOT, DOCS), { recursive: true, encoding: 'utf8' })
  .map(name => name.replaceAll('\\', '/'))
  .filter(name => name.endsWith('.md') && name !== 'README.md')

/** The address of each file, without its ending. */
const ADDRESSES = new Map([
  ['README.md', 'overview'],
  [INDEX, 'docs/index'],
  ...guides.map(name => [`${DOCS}/${name}`, name.replace('.md', '')]),
  ['.github/SECURITY.md', 'project/security'],
  ...Object.entries(PROJECT)
])
const FILES = new Map([...ADDRESSES].map(([file, address]) => [address, file]))

export const addresses = () => [...FILES.keys()]

/** The file behind an address. Undefined for the home page. */
export const fileAt = address => FILES.get(address)

export const addressOf = file => ADDRESSES.get(file)

export const textOf = file => readFileSync(join(ROOT, file), 'utf8')

/** The groups of `lib/docs/README.md`, in its order and with its names. */
export function sidebar() {
  const [, ...sections] = textOf(INDEX).split(/^## /m)
  const groups = sections.map(section => ({
    text: section.slice(0, section.indexOf('\n')),
    items: [...section.matchAll(/\[([^\]]+)\]\(([^)]+)\)/g)].map(([, text, link]) => itemOf(join(dirname(INDEX), link), text))
  }))
  return [
    itemOf('README.md', 'Overview'),
    ...groups.map(group => ({ ...group, collapsed: group.items.length > OPEN_ITEMS_MAX })),
    { text: 'Project', items: Object.keys(PROJECT).map(file => itemOf(file)), collapsed: true }
  ]
}

function itemOf(file, text = titleOf(file)) {
  return { text: text.startsWith('cachemesh') ? text : text[0].toUpperCase() + text.slice(1), link: `/${ADDRESSES.get(file)}` }
}

function titleOf(file) {
  return /^# (.+)$/m.exec(textOf(file))[1]
}
