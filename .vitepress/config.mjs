/**
 * The website: `npm run site` builds it into `dist/site`. Its pages are the Markdown files of the repository, and a home
 * page whose mesh runs in the browser.
 */
import { join } from 'node:path'
import { defineConfig } from 'vitepress'
import { charts } from './charts.mjs'
import { checkLinks } from './check.mjs'
import { buildLivePage } from './live/build.mjs'
import { linksBetweenFiles, slugOf } from './links.mjs'
import { search } from './search.mjs'
import { sidebar } from './sources.mjs'

export default defineConfig({
  title: 'cachemesh',
  description: 'A distributed cache that runs inside your Node.js processes.',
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
      { text: 'Docs', link: '/docs/', activeMatch: '^/(?!$|reference/(api/|benchmarks))' },
      { text: 'API', link: '/reference/api/', activeMatch: '^/reference/api/' },
      { text: 'Benchmarks', link: '/reference/benchmarks' }
    ],
    sidebar: sidebar(),
    outline: [2, 3],
    search
  },
  transformHead: ({ siteData: { base } }) => [['link', { rel: 'icon', type: 'image/svg+xml', href: `${base}live/icon.svg` }]],
  async buildEnd({ outDir, site: { base } }) {
    await buildLivePage(join(outDir, 'live'))
    checkLinks(outDir, base)
  }
})
