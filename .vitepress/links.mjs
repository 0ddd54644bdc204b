/**
 * Lets the links between Markdown files lead to the pages of the site. The files have links that work on GitHub. A link to
 * a source file becomes plain text, because the site has no page for it.
 */
import { existsSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { addressOf, fileAt, ROOT } from './sources.mjs'

export function linksBetweenFiles(markdown) {
  markdown.core.ruler.after('inline', 'links_between_files', ({ tokens, env }) => {
    const address = env.relativePath.replace(/\.md$/, '')
    const file = fileAt(address)
    if (file === undefined) return
    for (const token of tokens.flatMap(({ children }) => children ?? [])) {
      if (token.type === 'image') token.attrSet('src', imageFor(address, file, token.attrGet('src')))
      if (token.type === 'link_open') lead(token, file)
    }
  })
}

/** The anchors that GitHub makes from headings. */
export function slugOf(heading) {
  return heading.trim().toLowerCase().replace(/[^\p{L}\p{N}\s_-]/gu, '').replace(/\s/g, '-')
}

function lead(token, file) {
  const [path, anchor] = token.attrGet('href').split('#')
  if (path === '' || /^(\w+:|\/)/.test(path)) return
  const target = join(dirname(file), path)
  const address = addressOf(target)
  if (address !== undefined) token.attrSet('href', `/${address}${anchor === undefined ? '' : `#${anchor}`}`)
  else if (existsSync(join(ROOT, target))) Object.assign(token, { attrs: null })
  else throw new Error(`${file} has a dead link to ${path}.`)
}

/** The bundler looks for an image beside the page. */
function imageFor(address, file, source) {
  const page = join(import.meta.dirname, 'pages', address)
  return relative(dirname(page), join(ROOT, dirname(file), source))
}
