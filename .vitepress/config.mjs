/**
 * The website: `npm run site` builds it into `dist/site`. Its pages are the Markdown files of the repository, and a live
 * page whose mesh runs in the browser.
 */
import { join } from 'node:path'
import { defineConfig } from 'vitepress'
import { charts } from './charts.mjs'
import { checkLinks } from './check.mjs'
import { buildLivePage } from './live/build.mjs'
import { linksBetweenFiles, slugOf } from './links.mjs'
import { fileAt, sidebar, textOf } from './sources.mjs'

export default defineConfig({
  title: 'cachemesh',
  description: /\*\*(.+?)\*\*/.exec(textOf('README.md'))[1],
  srcDir: '.vitepress/pages',
  outDir: 'dist/site',
  cacheDir: '.artifacts/site',
  // Like the dashboard, the site follows the system of the visitor.
  appearance: 'force-auto',
  markdown: {
    anchor: { slugify: slugOf },
    config: markdown => markdown.use(linksBetweenFiles).use(charts)
  },
  themeConfig: {
    nav: [
      { text: 'Guides', link: '/guides/' },
      { text: 'See it running', link: '/running' },
      { text: 'Benchmarks', link: '/reference/benchmarks' }
    ],
    sidebar: sidebar(),
    outline: [2, 3],
    search: { provider: 'local', options: { _render: toSearch } }
  },
  transformHead: ({ siteData: { base } }) => [['link', { rel: 'icon', type: 'image/svg+xml', href: `${base}live/icon.svg` }]],
  async buildEnd({ outDir, site: { base } }) {
    await buildLivePage(join(outDir, 'live'))
    checkLinks(outDir, base)
  }
})

/** The search reads pages from files, and most pages have no file of their own. */
async function toSearch(text, env, markdown) {
  const file = fileAt(env.relativePath.replace(/\.md$/, ''))
  const html = await markdown.renderAsync(file === undefined ? text : textOf(file), env)
  return env.frontmatter?.search === false ? '' : html
}
