/**
 * The website has every guide, its search finds them, and the mesh on its home page runs. The pictures that the test
 * takes are in `.artifacts/site`, for people to look at.
 *
 * @module-tag long
 */
import { execFile } from 'node:child_process'
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import type { Browser, FrameLocator, Page } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { CHROMIUM, launch, newPage, WAIT_MS } from '../support/browser.ts'
import { pagesOf } from '../support/pages.ts'

const ROOT = resolve(import.meta.dirname, '../..')
const PICTURES = join(ROOT, '.artifacts/site')
const BASE = '/mesh/'
/** No server runs there. The test answers all requests with the files of the site. */
const ORIGIN = 'http://site.test'
const SCREENS = [
  [1440, 'light'],
  [390, 'dark']
] as const
/** What an engineer types, and the page that answers it. */
const SEARCHES = [
  ['stampede', 'concepts/loading'],
  ['thundering herd', 'concepts/loading'],
  ['singleflight', 'concepts/loading'],
  ['consistency', 'concepts/consistency'],
  ['latency', 'reference/benchmarks'],
  ['architecture', 'concepts/how-it-works'],
  ['lock', 'features/locks'],
  ['Socket.IO', 'integrations/socket-io']
] as const

const folder = mkdtempSync(join(tmpdir(), 'cachemesh-site-'))
const fileOf = (page: string): string => join(folder, `${page}.html`)

beforeAll(() => build('--outDir', folder, '--base', BASE))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

function build(...args: readonly string[]) {
  const program = join(ROOT, 'node_modules/vitepress/bin/vitepress.js')
  // The tests run in another mode of Vue and Vite.
  const env = { ...process.env, NODE_ENV: 'production', VITEST: undefined }
  return promisify(execFile)(process.execPath, [program, 'build', ...args], { cwd: ROOT, env })
}

const guides = pagesOf(ROOT)
  .filter(page => /^lib\/docs\/.+\//.test(page))
  .map(page => page.replace('lib/docs/', '').replace('.md', ''))

it('has a page for each guide, and the search finds it', () => {
  const chunks = join(folder, 'assets/chunks')
  const index = readdirSync(chunks).find(name => name.startsWith('@localSearchIndex')) as string
  const found = readFileSync(join(chunks, index), 'utf8')
  expect(guides.length).toBeGreaterThan(30)
  const isIndexed = (guide: string): boolean => found.includes(`"/${guide}.html#`.replace('/index.html', '/'))
  expect(guides.filter(guide => !existsSync(fileOf(guide)) || !isIndexed(guide))).toEqual([])
})

it('refuses a link to a heading, a page or a picture that does not exist', async () => {
  const { checkLinks } = (await import(join(ROOT, '.vitepress/check.mjs'))) as Record<
    string,
    (...args: string[]) => void
  >
  const check = (): void => checkLinks?.(folder, BASE)
  expect(check).not.toThrow()
  const links = [
    `<a href="${BASE}start/getting-started.html#nowhere">`,
    '<a class="x" href="nowhere.html">',
    '<img src="/x.svg">'
  ]
  for (const link of links) {
    writeFileSync(fileOf('planted'), link)
    expect(check, link).toThrow('planted.html has a dead link to')
  }
  rmSync(fileOf('planted'))
})

it('shows the numbers of the benchmarks as bars', () => {
  const [, width] = /<span>cachemesh<\/span><i style="--part:\s*([\d.]+)/.exec(
    readFileSync(fileOf('reference/benchmarks'), 'utf8')
  ) as RegExpExecArray
  expect(Number(width)).toBeGreaterThan(0)
})

const isMissing = !existsSync(CHROMIUM)
if (isMissing) console.warn(`The website is not opened: there is no ${CHROMIUM}. Install the package chromium.`)

describe.skipIf(isMissing)('in a browser', () => {
  const problems: string[] = []
  let browser: Browser

  beforeAll(async () => {
    browser = await launch()
  })
  afterAll(() => browser.close())

  async function open(name: string, width: number, colorScheme: 'light' | 'dark' = 'light'): Promise<Page> {
    const page = await newPage(browser, { viewport: { width, height: 900 }, colorScheme })
    page.on('pageerror', error => problems.push(String(error)))
    page.on('console', message => message.type() === 'error' && problems.push(message.text()))
    await page.route('**', route => {
      const { origin, pathname } = new URL(route.request().url())
      if (origin === ORIGIN) return route.fulfill({ path: join(folder, pathname.replace(BASE, '/')) })
      problems.push(`a request to ${origin}`)
      return route.abort()
    })
    await page.goto(`${ORIGIN}${BASE}${name}.html`)
    return page
  }

  async function showMesh(page: Page): Promise<FrameLocator> {
    await page.locator('.live-mesh').scrollIntoViewIfNeeded()
    const mesh = page.frameLocator('iframe')
    await mesh.getByText('5 with keys').waitFor()
    return mesh
  }

  it('fits large and small screens, light and dark', async () => {
    for (const name of ['index', 'start/getting-started', 'reference/benchmarks']) {
      for (const [width, scheme] of SCREENS) {
        const page = await open(name, width, scheme)
        if (name === 'index') await showMesh(page)
        await page.screenshot({
          path: join(PICTURES, `${name.replace('/', '-')}-${width}-${scheme}.png`),
          fullPage: name === 'index'
        })
        expect(await page.evaluate('document.documentElement.scrollWidth'), name).toBeLessThanOrEqual(width)
        await page.close()
      }
    }
    expect(problems).toEqual([])
  })

  it('finds a guide without a server', async () => {
    const page = await open('docs/index', 1440)
    await page.getByRole('button', { name: 'Search' }).click()
    await page.getByRole('searchbox').fill('kubernetes')
    await page.getByRole('option', { name: 'Deployment' }).first().click()
    await page.waitForURL(/operations\/deploy/)
    await page.close()
  })

  it.each(SEARCHES)('shows for "%s" the page %s among the first three results', async (words, expected) => {
    const page = await open('docs/index', 1440)
    await page.getByRole('button', { name: 'Search' }).click()
    await page.getByRole('searchbox').fill(words)
    const results = page.getByRole('option').locator('a')
    await results.first().waitFor()
    const links = await results.evaluateAll(all => all.slice(0, 3).map(link => link.getAttribute('href') ?? ''))
    expect(links.map(link => link.split('#')[0])).toContain(`${BASE}${expected}.html`)
    await page.close()
  })

  it('shows the first example of the README on the home page', async () => {
    const [, example] = /^```ts.*\n([^`]+)\n```/m.exec(readFileSync(join(ROOT, 'README.md'), 'utf8')) as RegExpExecArray
    const page = await open('index', 390)
    expect(await page.locator('.hero pre').textContent()).toBe(example)
    await page.close()
  })

  it('runs the mesh only while it is in view, and until the visitor stops it', async () => {
    const page = await open('index', 390)
    const frame = page.locator('iframe')
    await showMesh(page)
    await page.evaluate('scrollTo(0, 0)')
    await frame.waitFor({ state: 'detached' })
    await showMesh(page)
    await page.getByRole('button', { name: 'Stop the mesh' }).click()
    await frame.waitFor({ state: 'detached' })
    await page.close()
  })

  it('runs a mesh that answers most reads inside the process', async () => {
    const page = await open('index', 1440)
    const mesh = await showMesh(page)
    const numberIn = async (selector: string): Promise<number> =>
      Number.parseFloat(String(await mesh.locator(selector).textContent()).replaceAll(',', ''))
    await expect.poll(() => numberIn('#sources tr:has(.near) .number'), { timeout: WAIT_MS }).toBeGreaterThan(0)
    await expect.poll(() => numberIn('#in-process'), { timeout: WAIT_MS }).toBeGreaterThan(66)
    await page.close()
  })

  it('runs a mesh that survives the death of a process and a split network', async () => {
    const page = await open('index', 1440)
    const mesh = await showMesh(page)
    const press = (name: string): Promise<void> => mesh.getByRole('button', { name }).click()
    const results = mesh.getByText(/1,000 readers in|missing key' failed/)
    await press('1,000 readers want one missing key')
    // The members may still move keys after their start, so two of them may load the product.
    expect(await results.textContent()).toMatch(/in 5 processes, [12] database calls?\./)
    await press('Kill a process')
    await mesh.getByText('The others noticed it').waitFor()
    await mesh.getByText('4 with keys').waitFor()
    await press('Start it again')
    await mesh.getByText('5 with keys').waitFor()
    await press('Split the network')
    await mesh.getByText('3 with keys').waitFor()
    await press('Heal it')
    await mesh.getByText('The network is whole').waitFor()
    await press('1,000 readers want one missing key')
    // No number of calls is promised while the views of both sides still differ.
    await results.nth(1).waitFor()
    for (const result of await results.allTextContents()) expect(result).toContain('readers in 5 processes')
    expect(problems).toEqual([])
    await page.close()
  })
})
