/**
 * `npm run picture`: takes the picture of the dashboard in README.md from the running demo. It needs Chromium, at
 * `/usr/bin/chromium` or at the path in CHROMIUM.
 */
import { spawn } from 'node:child_process'
import { statSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { chromium } from 'playwright-core'

const ROOT = join(import.meta.dirname, '..')
const PICTURE = join(ROOT, 'lib', 'docs', 'dashboard.png')
const BYTES_MAX = 300 * 1024
const START_MS_MAX = 60_000
/** By then the charts have something to show. */
const FILL_MS = 25_000

// The browser starts first, so that no demo is left running if there is none.
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium' })
const demo = spawn(process.execPath, [join(ROOT, 'dist', 'commonjs', 'cli.js'), 'demo'], { stdio: ['ignore', 'pipe', 'inherit'] })
try {
  const page = await browser.newPage({ viewport: { width: 1280, height: 956 } })
  await page.goto(await addressOf(demo))
  await page.getByRole('button', { name: 'Kill a process' }).click()
  await sleep(FILL_MS)
  await page.screenshot({ path: PICTURE })
} finally {
  await browser.close()
  demo.kill('SIGTERM')
}
const { size } = statSync(PICTURE)
if (size > BYTES_MAX) throw new Error(`The picture has ${size} bytes, and README.md has room for ${BYTES_MAX}.`)
console.log(`${PICTURE}: ${Math.round(size / 1024)} KB`)

/** The demo prints the address of its dashboard when it is ready. */
function addressOf({ stdout }) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error(`The demo did not start within ${START_MS_MAX / 1_000} s.`)), START_MS_MAX)
    let text = ''
    stdout.on('data', chunk => {
      text += chunk
      const address = /http:\S+(?=\s)/.exec(text)?.[0]
      if (address === undefined) return
      clearTimeout(timer)
      resolve(address)
    })
  })
}
