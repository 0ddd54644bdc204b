/**
 * `node .build/check-readme.mjs URL` checks the README against the repository at that address, before a release.
 *
 * npm shows the README on the page of the package, and points its relative links to the repository. A published README
 * cannot be corrected, so each link must lead to a public page.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'

const TIMEOUT_MS = 30_000

const [repository] = process.argv.slice(2)
if (!URL.canParse(repository)) fail(`Expected the address of the repository in a browser, got ${repository ?? 'none'}.`)

const readme = readFileSync(join(import.meta.dirname, '..', 'README.md'), 'utf8')
if (readme.includes('ADDRESS')) fail(`Expected README.md to name the repository, got "ADDRESS". Write ${repository} there.`)

const links = readme.matchAll(/(!?)\[[^\]]*\]\((?!https?:|#)([^)#\s]+)/g)
const pages = new Set([...links].map(([, isPicture, path]) => `${repository}/${isPicture ? 'raw' : 'blob'}/HEAD/${path}`))
const statuses = await Promise.all([...pages].map(async page => [page, await statusOf(page)]))
const broken = statuses.filter(([, status]) => status !== 200).map(([page, status]) => `\n  ${page}: ${status}`)
if (broken.length > 0) {
  fail(
    `Expected all links of README.md to lead to a public page, got:${broken.join('')}\n` +
      'Push the commit to the default branch, and check that the repository is public.'
  )
}

/** The HTTP status, or the reason for having none. */
function statusOf(page) {
  return fetch(page, { method: 'HEAD', signal: AbortSignal.timeout(TIMEOUT_MS) }).then(
    ({ status }) => status,
    error => error.cause?.message ?? error.message
  )
}

function fail(message) {
  console.error(message)
  process.exit(1)
}
