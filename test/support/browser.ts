/** Chromium, for the tests of the dashboard and of the website. */
import { existsSync } from 'node:fs'
import { type Browser, chromium, type Page } from 'playwright-core'

/** `.ci/run` installs it. It has no toolbars and menus, which take the whole browser seconds for each page. */
const HEADLESS_SHELL = '/usr/bin/chromium-headless-shell'
/** Without it, these tests are skipped on the machine of a contributor. */
export const CHROMIUM = process.env.CHROMIUM ?? (existsSync(HEADLESS_SHELL) ? HEADLESS_SHELL : '/usr/bin/chromium')
/** A page that hangs fails the test after this time. A busy machine may take long to draw it. */
export const WAIT_MS = 120_000

/** Without a graphics card, the CPU draws each picture. The pages move their dots by time, not by pictures. */
const FEW_PICTURES = `{
  const request = requestAnimationFrame
  globalThis.requestAnimationFrame = draw => setTimeout(() => request(draw), 250)
}`

export function launch(): Promise<Browser> {
  return chromium.launch({ executablePath: CHROMIUM, args: ['--disable-gpu'] })
}

export async function newPage(browser: Browser, options: Parameters<Browser['newPage']>[0]): Promise<Page> {
  const page = await browser.newPage(options)
  page.setDefaultTimeout(WAIT_MS)
  await page.addInitScript(FEW_PICTURES)
  return page
}
