/** Every link in the documentation leads somewhere, and every page can be reached. */
import { existsSync, readFileSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { describe, expect, it } from 'vitest'
import { pagesOf } from '../support/pages.ts'

const ROOT = resolve(import.meta.dirname, '../..')
const PAGES = pagesOf(ROOT)
/** It lists all pages with the question that each answers. */
const INDEX = 'lib/docs/README.md'

const textOf = (page: string): string => readFileSync(join(ROOT, page), 'utf8')
const withoutCode = (text: string): string => text.replace(/^```[\s\S]*?^```/gm, '')

describe.each(PAGES)('%s', page => {
  const prose = withoutCode(textOf(page))

  it('links to pages and headings that exist', () => {
    const links = [...prose.matchAll(/\]\(([^)\s]+)\)/g)].map(match => match[1] as string)
    expect(links.filter(link => !/^(https?|mailto):/.test(link) && !leadsSomewhere(page, link))).toEqual([])
  })
})

it('the README leads to the list of pages, and the list to every page', () => {
  const linkedIn = (page: string) =>
    [...textOf(page).matchAll(/\]\(([^)#\s]+)/g)].map(match => join(dirname(page), match[1] as string))
  expect(linkedIn('README.md')).toContain(INDEX)
  expect(PAGES.slice(1).filter(page => page !== INDEX && !linkedIn(INDEX).includes(page))).toEqual([])
})

function leadsSomewhere(from: string, link: string): boolean {
  const [path = '', anchor] = link.split('#')
  const target = path === '' ? from : join(dirname(from), path)
  if (!existsSync(join(ROOT, target))) return false
  return anchor === undefined || anchorsOf(textOf(target)).includes(anchor)
}

/** The anchors that GitHub makes from headings. */
function anchorsOf(text: string): string[] {
  return [...withoutCode(text).matchAll(/^#+ (.+)$/gm)].map(match =>
    (match[1] as string)
      .toLowerCase()
      .replace(/[^\p{L}\p{N}\s_-]/gu, '')
      .trim()
      .replace(/\s/g, '-')
  )
}
