/**
 * `npm run release -- --repository URL`: prepares a release, checks it, and prints the commands that publish it.
 *
 * It never publishes by itself, because npm keeps each release for ever.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'

/** The release cannot go on. The message says what was expected, what was found, and what to do. */
class Refused extends Error {}

const PACKED = '.artifacts'

process.chdir(join(import.meta.dirname, '..'))
try {
  await release()
} catch (error) {
  if (!(error instanceof Refused)) throw error
  console.error(`release: ${error.message}`)
  process.exitCode = 1
}

async function release() {
  const repository = repositoryOf(process.argv.slice(2))
  const { name, version } = nameRepository(repository)
  checkChangelog(version)
  await checkReadme(repository)
  run('npm', 'run', '--silent', 'build')
  const tarball = pack()
  run('npx', 'publint', 'run', tarball, '--strict')
  run('npx', 'attw', tarball)
  run('npm', 'publish', '--dry-run', tarball)
  if (changedFiles().length > 0) console.log('\npackage.json now names the repository. Commit it.')
  console.log(`\n${name} ${version} is ready. These commands publish it:\n\n  npm publish ${tarball}`)
  console.log(`  git tag v${version}\n  git push origin v${version}`)
}

function repositoryOf(args) {
  const { repository } = parseArgs({ args, options: { repository: { type: 'string' } }, strict: false }).values
  const [, address] = /^(https?:\/\/[^/]+\/.+?)(?:\.git)?\/?$/.exec(repository) ?? []
  if (address !== undefined) return address
  throw new Refused(
    `Expected the address of the repository in a browser, got ${repository ?? 'none'}. ` +
      'Write: npm run release -- --repository https://HOST/OWNER/cachemesh'
  )
}

/** Writes the addresses into package.json. Nothing else may differ from the last commit. */
function nameRepository(address) {
  const committed = git('show', 'HEAD:package.json')
  const { name, version, description, license, repository, homepage, bugs, ...others } = JSON.parse(committed)
  const addresses = { repository: { type: 'git', url: `git+${address}.git` }, homepage: `${address}#readme`, bugs: `${address}/issues` }
  const manifest = `${JSON.stringify({ name, version, description, license, ...addresses, ...others }, null, 2)}\n`
  // An earlier run may have written them.
  const isOurs = readFileSync('package.json', 'utf8') === manifest
  const changed = changedFiles().filter(file => !(isOurs && file === 'package.json'))
  if (changed.length > 0) {
    throw new Refused(`Expected no changes since the last commit, got some in ${changed.join(', ')}. Commit or remove them.`)
  }
  writeFileSync('package.json', manifest)
  return { name, version }
}

function checkChangelog(version) {
  const [latest] = /^## .*/m.exec(readFileSync('CHANGELOG.md', 'utf8')) ?? ['no section']
  if (latest.startsWith(`## [${version}] - `) && /\d{4}-\d\d-\d\d$/.test(latest)) return
  throw new Refused(
    `Expected CHANGELOG.md to begin with the section "## [${version}] - " and the day of the release, got "${latest}". ` +
      'Write them there, or correct the version in package.json, and commit that.'
  )
}

/** npm shows the README on its page, and its links lead to the repository. */
async function checkReadme(repository) {
  const readme = readFileSync('README.md', 'utf8')
  if (readme.includes('ADDRESS')) {
    throw new Refused(`Expected README.md to name the repository, got "ADDRESS". Write ${repository} there, and commit it.`)
  }
  const links = readme.matchAll(/(!?)\[[^\]]*\]\((?!https?:|#)([^)#\s]+)/g)
  const pages = new Set([...links].map(([, isPicture, path]) => `${repository}/${isPicture ? 'raw' : 'blob'}/HEAD/${path}`))
  const answers = await Promise.all([...pages].map(async page => [page, await answerOf(page)]))
  const broken = answers.filter(([, answer]) => answer !== 200).map(([page, answer]) => `\n  ${page}: ${answer}`)
  if (broken.length === 0) return
  throw new Refused(
    `Expected all links of README.md to lead to a public page, got these answers:${broken.join('')}\n` +
      'Push the last commit, and check the address of the repository.'
  )
}

/** A status of HTTP, or the reason for having none. */
function answerOf(page) {
  return fetch(page, { method: 'HEAD' }).then(
    ({ status }) => status,
    error => error.cause?.message ?? error.message
  )
}

function pack() {
  mkdirSync(PACKED, { recursive: true })
  const [{ filename }] = JSON.parse(execFileSync('npm', ['pack', '--json', '--pack-destination', PACKED], { encoding: 'utf8' }))
  // Without the dot, npm would look for a repository of this name.
  return `./${PACKED}/${filename}`
}

function changedFiles() {
  return git('status', '--porcelain').split('\n').filter(Boolean).map(line => line.slice(3))
}

function git(...args) {
  return execFileSync('git', args, { encoding: 'utf8' })
}

function run(...command) {
  const { status } = spawnSync(command[0], command.slice(1), { stdio: 'inherit' })
  if (status !== 0) throw new Refused(`"${command.join(' ')}" has failed. The lines above say why.`)
}
