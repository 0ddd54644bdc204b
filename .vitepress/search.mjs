/**
 * The search of the site, which runs in the browser. Each section of a page is one result.
 *
 * VitePress sends the functions of `miniSearch` to the browser as source text, so they cannot use anything else from
 * this file.
 */
import { fileAt, textOf } from './sources.mjs'

export const search = {
  provider: 'local',
  options: {
    _render: render,
    miniSearch: {
      options: {
        // A plural counts as its singular: "lock" is an exact match for "Locks".
        processTerm: term => term.toLowerCase().replace(/(?<=\w{2}[^s])s$/, '')
      },
      searchOptions: {
        // A short word with one letter changed is another word: "lock", "clock", "look".
        fuzzy: term => (term.length > 5 ? 0.2 : false),
        boostDocument: (address, _term, { titles }) => {
          // The opening of a page comes before sections, and a guide before the API reference and the internals.
          const isOpening = titles.length === 0
          const isGuide = !/^\/(reference\/api|internals|project)\//.test(address)
          return (isOpening ? 2 : 1) * (isGuide ? 1 : 0.4)
        }
      }
    }
  }
}

/** VitePress would read a page from its file, but the pages are generated. The home page is left out. */
function render(_text, env, markdown) {
  const file = fileAt(env.relativePath.replace(/\.md$/, ''))
  return file === undefined ? '' : markdown.renderAsync(textOf(file), env)
}
