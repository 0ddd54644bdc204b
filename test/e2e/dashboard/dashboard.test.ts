/**
 * The dashboard in a real browser, with three real processes. The pictures that the test takes are in
 * `.artifacts/dashboard`, for people to look at.
 *
 * @module-tag long
 */
import { execFile, fork } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { Browser, Page } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { CHROMIUM, launch, newPage, WAIT_MS } from '../../support/browser.ts'
import { AskedProcess } from '../asked.ts'
import { PROGRAMS, plainEnv } from '../processes.ts'
import { crowdedSample } from './crowd.ts'
import type { ShopCommands } from './shop.ts'

const PICTURES = resolve(import.meta.dirname, '../../../.artifacts/dashboard')
const READERS = '1,000 readers want one missing key'

const isMissing = !existsSync(CHROMIUM)
if (isMissing) console.warn(`The dashboard is not tested: there is no ${CHROMIUM}. Install the package chromium.`)

describe.skipIf(isMissing)('the dashboard', () => {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-e2e-'))
  const shops: AskedProcess<ShopCommands>[] = []
  /** Errors in the console, and requests to other hosts. */
  const problems: string[] = []
  let browser: Browser
  let page: Page
  let address: string

  function startShop(extraEnv: NodeJS.ProcessEnv = {}): AskedProcess<ShopCommands> {
    const child = fork(join(PROGRAMS, 'dashboard/shop.js'), {
      env: plainEnv(dir, extraEnv),
      execArgv: [],
      serialization: 'advanced',
      stdio: ['ignore', 'ignore', 'pipe', 'ipc']
    })
    const shop = new AskedProcess<ShopCommands>(child)
    shops.push(shop)
    return shop
  }

  async function open(options: Parameters<Browser['newPage']>[0]): Promise<Page> {
    const opened = await newPage(browser, options)
    opened.on('pageerror', error => problems.push(String(error)))
    opened.on('console', message => {
      // The browser logs by itself that an action has failed.
      if (message.type() === 'error' && !/status of 500/.test(message.text())) problems.push(message.text())
    })
    opened.on('request', request => {
      if (!request.url().startsWith(new URL(address).origin)) problems.push(`a request to ${request.url()}`)
    })
    await opened.goto(address)
    await opened.getByText('has 3 members').waitFor()
    return opened
  }

  beforeAll(async () => {
    const first = startShop({ FILES: join(dir, 'files') })
    const others = [startShop(), startShop()] as const
    await Promise.all(shops.map(shop => shop.ask('ready', 3)))
    await Promise.all(shops.map(shop => shop.ask('readForEver')))
    address = await first.ask('openPage')
    expect(others.length).toBe(2)
    browser = await launch()
    page = await open({ viewport: { width: 1440, height: 900 } })
  })

  afterAll(async () => {
    await browser?.close()
    await Promise.all(shops.map(shop => shop.kill()))
    rmSync(dir, { recursive: true, force: true })
  })

  it('opens with its address, and the token does not stay in it', async () => {
    expect(`${page.url()}#`).toBe(address.replace(/\w+$/, ''))
    expect(await page.evaluate('document.cookie')).toBe('')
  })

  it('asks others for the access token, which the command line prints', async () => {
    for (const width of [1440, 390]) {
      const opened = await newPage(browser, { viewport: { width, height: 900 } })
      expect((await opened.goto(address.replace(/#.*/, '')))?.status()).toBe(200)
      await opened.screenshot({ path: join(PICTURES, `locked-${width}.png`) })
      expect(await opened.evaluate(FAINT_TEXTS)).toEqual([])
      expect(await opened.evaluate('document.documentElement.scrollWidth')).toBeLessThanOrEqual(width)
      await opened.getByLabel('Access token').fill('wrong')
      await opened.getByRole('button', { name: 'Open' }).click()
      await opened.getByText('This is not the access token for this dashboard.').waitFor()
      const args = [join(PROGRAMS, '../../commonjs/cli.js'), 'token', '--mesh', 'shop', '--json']
      const { stdout } = await promisify(execFile)(process.execPath, args, { env: plainEnv(dir) })
      await opened.getByLabel('Access token').fill(JSON.parse(stdout).token)
      await opened.keyboard.press('Enter')
      await opened.getByText('has 3 members').waitFor()
      await opened.close()
    }
  })

  it('shows the essentials on one screen', async () => {
    for (const part of [
      '#saved',
      '#in-process',
      '#members-ring',
      '#members',
      '#events',
      '#buttons',
      '#charts canvas >> nth=4'
    ]) {
      const box = await page.locator(part).boundingBox()
      expect(box, part).not.toBeNull()
      expect((box?.y ?? 0) + (box?.height ?? 0), `the lower end of ${part}`).toBeLessThanOrEqual(900)
    }
    expect(await page.locator('#members li').count()).toBe(3)
    expect(await page.locator('#members-ring .member').count()).toBe(3)
  })

  it('shows the size of the files of a process that has some', async () => {
    await page.locator('#members li', { hasText: /\d KB on the disk, .* s behind/ }).waitFor()
    expect(await page.locator('#members li', { hasText: 'on the disk' }).count()).toBe(1)
  })

  it('its metrics and charts move', async () => {
    const chart = page.locator('#charts canvas').first()
    const look = async () => ({
      saved: await savedOn(page),
      chart: await chart.evaluate(canvas => (canvas as unknown as { toDataURL(): string }).toDataURL())
    })
    const before = await look()
    await expect.poll(() => savedOn(page), { timeout: WAIT_MS }).toBeGreaterThan(before.saved)
    await expect.poll(async () => (await look()).chart, { timeout: WAIT_MS }).not.toBe(before.chart)
  })

  it('a button runs its action, shows its lines, and is ready again', async () => {
    const loadsBefore = await loadsOf(shops)
    const savedBefore = await savedOn(page)
    const button = page.getByRole('button', { name: READERS })
    await button.click()
    await page.locator('#events .report', { hasText: '1,000 reads of' }).waitFor()
    await page.locator('#events .result', { hasText: '1000 readers have got it' }).waitFor()
    await page.locator('#buttons [aria-disabled="false"]', { hasText: READERS }).waitFor()
    await expect.poll(() => savedOn(page), { timeout: WAIT_MS }).toBeGreaterThan(savedBefore + 900)
    // The readers in the background load rare products meanwhile.
    expect((await loadsOf(shops)) - loadsBefore).toBeLessThan(900)
  })

  it('a button whose action fails says why', async () => {
    const button = page.getByRole('button', { name: 'Pull the plug' })
    await button.click()
    await page.locator('#buttons [aria-disabled="true"]', { hasText: 'Pull the plug' }).waitFor()
    await page.locator('#events .failure', { hasText: 'failed: the plug is stuck' }).waitFor()
  })

  it('explains a key in sentences', async () => {
    await page.getByLabel('Key', { exact: true }).fill('1')
    await page.getByRole('button', { name: 'Explain' }).click()
    await page.locator('#key-report', { hasText: 'There is a value. It is fresh for another' }).waitFor()
    await page.locator('#key-report', { hasText: /\[\d+\] is the primary of this key/ }).waitFor()
    await page.getByLabel('Key', { exact: true }).fill('no such product')
    await page.getByLabel('Key', { exact: true }).press('Enter')
    await page.locator('#key-report', { hasText: 'There is no value.' }).waitFor()
  })

  it('can be used with the keyboard alone, in the order of the page', async () => {
    // The keyboard goes on from where the pointer was last.
    await page.locator('h1').click()
    const order: string[] = []
    for (let i = 0; i < 8; i++) {
      await page.keyboard.press('Tab')
      order.push(await page.evaluate('document.activeElement.id || document.activeElement.textContent'))
    }
    expect(order).toEqual([READERS, 'Pull the plug', 'events', 'members', 'caches', 'key-cache', 'key-key', 'Explain'])
  })

  it('is readable in light and dark, on wide and narrow screens', async () => {
    const screens = ([1440, 400] as const).flatMap(width =>
      (['light', 'dark'] as const).map(colorScheme => ({ colorScheme, viewport: { width, height: 900 } }))
    )
    const pages = await Promise.all(screens.map(open))
    // The charts need a few points, and the picture some dots.
    await sleep(4_000)
    for (const [i, { colorScheme, viewport }] of screens.entries()) {
      const opened = pages[i] as Page
      const name = `${colorScheme}-${viewport.width}`
      await opened.screenshot({ path: join(PICTURES, `${name}.png`), fullPage: true })
      expect(await opened.evaluate(FAINT_TEXTS), name).toEqual([])
      expect(await opened.evaluate('document.documentElement.scrollWidth'), name).toBeLessThanOrEqual(viewport.width)
      await opened.close()
    }
  })

  it('shows numbers instead of dots to people who want no motion', async () => {
    const opened = await open({ reducedMotion: 'reduce', viewport: { width: 1440, height: 900 } })
    await opened.waitForTimeout(2_000)
    expect(await opened.evaluate(IS_BLANK)).toBe(true)
    expect(await opened.locator('#legend').textContent()).not.toContain('A dot')
    await opened.close()
  })

  it('counts 100 members by host, and names those that differ', async () => {
    const opened = await newPage(browser, { viewport: { width: 1440, height: 900 } })
    opened.on('pageerror', error => problems.push(String(error)))
    const body = `event: sample\ndata: ${JSON.stringify(crowdedSample())}\n\n`
    await opened.route('**/events', route => route.fulfill({ contentType: 'text/event-stream', body }))
    await opened.goto(address)
    await opened.getByText('has 100 members').waitFor()
    await opened.screenshot({ path: join(PICTURES, 'crowded.png') })
    expect(await opened.locator('#members .row').allTextContents()).toEqual([
      ...['web-2[7]does not answer', 'web-1[31]not now', 'web-0[50]yes'],
      ...[19, 19, 19, 20, 20].map((count, host) => `web-${host}: any one of ${count}yes`)
    ])
    const names = await opened.locator('#members-ring .name').allTextContents()
    expect(names.filter(name => name !== '').sort()).toEqual(['web-0', 'web-1', 'web-2', 'web-3', 'web-4'])
    await opened.close()
  })

  async function phoneWith(sample: object): Promise<Page> {
    const opened = await newPage(browser, { reducedMotion: 'reduce', viewport: { width: 375, height: 800 } })
    const body = `event: sample\ndata: ${JSON.stringify(sample)}\n\n`
    await opened.route('**/events', route => route.fulfill({ contentType: 'text/event-stream', body }))
    await opened.goto(address)
    return opened
  }

  it.each([7, 11, 20])('has space on a phone for the names of %i members, of which the last one joins', async count => {
    const sample = crowdedSample()
    // The first member only shows the dashboard, and stands beside the last one.
    const members = sample.members.slice(0, count).map((member, i) => {
      const weight = i === 0 || i === count - 1 ? 0 : 1
      return {
        ...member,
        name: `web-${i % 2}[${41_230 + i}]`,
        host: `web-${i % 2}`,
        weight,
        share: weight / (count - 2)
      }
    })
    const opened = await phoneWith({ ...sample, members })
    await opened.locator('#members-ring .name', { hasText: 'web-0' }).first().waitFor()
    expect(await opened.evaluate(COVERED_LABELS)).toEqual([])
    await opened.close()
  })

  it('tells pods apart on a phone, which share their node and their process id', async () => {
    const sample = crowdedSample()
    const members = sample.members
      .slice(0, 6)
      .map((member, i) => ({ ...member, name: `shop-7d9f8b6c5-x2kq${i}[1]`, host: 'node-a', share: 1 / 6 }))
    const opened = await phoneWith({ ...sample, members })
    await opened.locator('#members-ring .name', { hasText: '0[1]' }).waitFor()
    await opened.locator('#members-ring').screenshot({ path: join(PICTURES, 'pods.png') })
    expect(new Set(await opened.locator('#members-ring .name').allTextContents()).size).toBe(6)
    await opened.close()
  })

  it('counts each circle in its title, and labels both latencies', async () => {
    const sample = crowdedSample()
    const members = sample.members.slice(0, 6).map((member, i) => ({ ...member, weight: i === 0 ? 0 : 1 }))
    const opened = await phoneWith({ ...sample, members })
    await opened.getByText(/^The mesh “.+” has 6 members: 5 with keys, 1 without$/).waitFor()
    expect(await opened.locator('#members-ring .node').count()).toBe(6)
    expect(await opened.getByText('p50 0.3 ms, p99 2 ms').count()).toBe(1)
    await opened.close()
  })

  it('shows how many near copies a new member has yet to fetch', async () => {
    const sample = crowdedSample()
    const members = sample.members.slice(0, 4).map((member, i) => ({ ...member, refilling: i === 3 ? 23_456 : 0 }))
    const opened = await phoneWith({ ...sample, members })
    await opened.locator('#members-ring', { hasText: 'warming' }).waitFor()
    expect(await opened.getByText('23,456 near copies to fetch').count()).toBe(1)
    await opened.close()
  })

  it('marks a straggler as such, although it has missed samples', async () => {
    const sample = crowdedSample()
    const members = sample.members
      .slice(0, 4)
      .map((member, i) => ({ ...member, isStraggler: i === 3, isSilent: i === 3 }))
    const opened = await phoneWith({ ...sample, members })
    await opened.locator('#members-ring .straggler', { hasText: 'straggler' }).waitFor()
    expect(await opened.locator('#members li').last().textContent()).toMatch(/is a straggler.*from their backups/)
    await opened.close()
  })

  it('marks a member without a quorum, and shows the notices', async () => {
    const sample = crowdedSample()
    const members = sample.members.slice(0, 4).map((member, i) => ({ ...member, hasQuorum: i !== 3 }))
    const notices = ['web-3[3] has no quorum.', 'web-0[0] cannot reach the witness.']
    const opened = await phoneWith({ ...sample, members, notices })
    await opened.locator('#members-ring .no-quorum', { hasText: 'no quorum' }).waitFor()
    expect(await opened.getByRole('alert').innerText()).toBe(notices.join('\n'))
    await opened.close()
  })

  it('shows who leaves and who joins', async () => {
    const [, , last] = shops
    await last?.ask('leave')
    await page.locator('#events .mesh', { hasText: 'has departed' }).waitFor()
    await page.getByText('has 2 members').waitFor()
    // The dashboard may still show the process as leaving.
    await page.locator('#members li').nth(2).waitFor({ state: 'detached' })
    expect(await page.locator('#members li').count()).toBe(2)
    await page.locator('#members-ring .departed').waitFor()
    const newcomer = startShop()
    await newcomer.ask('ready', 3)
    await page.locator('#events .mesh', { hasText: `[${newcomer.pid}] has joined` }).waitFor()
    await page.getByText('has 3 members').waitFor()
  })

  it('logged no error, and asked no other host', () => {
    expect(problems).toEqual([])
  })
})

async function savedOn(page: Page): Promise<number> {
  return Number((await page.locator('#saved').textContent())?.replaceAll(',', ''))
}

async function loadsOf(shops: readonly AskedProcess<ShopCommands>[]): Promise<number> {
  return (await Promise.all(shops.map(shop => shop.ask('loads')))).reduce((sum, loads) => sum + loads, 0)
}

const IS_BLANK = `(() => {
  const canvas = document.getElementById('dots')
  return canvas.width === 0 || canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height).data.every(byte => byte === 0)
})()`

/** The words beside the ring that touch those of another member. */
const COVERED_LABELS = `(() => {
  const labels = [...document.querySelectorAll('.member .name, .member .note')].filter(label => label.textContent)
  const touch = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom
  const covers = (a, b) => a.parentNode !== b.parentNode && touch(a.getBoundingClientRect(), b.getBoundingClientRect())
  return labels.filter(label => labels.some(other => covers(other, label))).map(label => label.textContent)
})()`

/** All visible texts with a contrast below 4.5 : 1 to their background, as WCAG 2 computes it. */
const FAINT_TEXTS = `(() => {
  const channels = colour => colour.match(/[\\d.]+/g).map(Number)
  const light = ([r, g, b]) => {
    const [R, G, B] = [r, g, b].map(c => c / 255).map(c => (c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4))
    return 0.2126 * R + 0.7152 * G + 0.0722 * B
  }
  const groundOf = element => {
    for (let e = element; e; e = e.parentElement) {
      const colour = channels(getComputedStyle(e).backgroundColor)
      if (colour[3] !== 0) return colour
    }
    return [255, 255, 255]
  }
  const faint = []
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT)
  while (walker.nextNode()) {
    const { parentElement: parent, textContent } = walker.currentNode
    if (textContent.trim() === '' || parent.getClientRects().length === 0) continue
    const style = getComputedStyle(parent)
    const isDrawn = parent instanceof SVGElement
    const a = light(channels(isDrawn ? style.fill : style.color))
    const circle = isDrawn && parent.parentElement.querySelector('.node')
    const ground = circle && parent.classList.contains('rate') ? channels(getComputedStyle(circle).fill) : groundOf(parent)
    const b = light(ground)
    const ratio = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05)
    if (ratio < 4.5) faint.push(textContent.trim() + ' ' + ratio.toFixed(2))
  }
  return faint
})()`
