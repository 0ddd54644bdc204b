/** The last release, built from its commit. The build stays in `.artifacts/releases` for the next run. */
import { execFile } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { PROGRAMS } from '../../e2e/processes.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const run = promisify(execFile)

/** The tag of the last release. The first section of the changelog is the release in the making, so it is the second. */
export function lastRelease(): string | undefined {
  const [, last] = readFileSync(join(ROOT, 'CHANGELOG.md'), 'utf8').matchAll(/^## \[(.+?)\]/gm)
  return process.env.RELEASE ?? (last && `v${last[1]}`)
}

/** Returns the directory of its programs. They are those of the present tests, which use only the public API. */
export async function buildRelease(name: string): Promise<string> {
  const commit = await commitOf(name)
  const dir = join(ROOT, '.artifacts/releases', commit)
  // The build writes this file last.
  if (!existsSync(join(dir, 'dist/commonjs/package.json'))) {
    mkdirSync(dir, { recursive: true })
    await run('git', ['archive', '--output', join(dir, 'sources.tar'), commit], { cwd: ROOT })
    await run('tar', ['-xf', 'sources.tar'], { cwd: dir })
    await run('npm', ['ci', '--prefer-offline', '--no-audit', '--no-fund'], { cwd: dir })
    await run('npm', ['run', 'build'], { cwd: dir })
  }
  const programs = join(dir, 'dist/test/e2e')
  cpSync(PROGRAMS, programs, { recursive: true })
  return programs
}

async function commitOf(name: string): Promise<string> {
  const found = await run('git', ['rev-parse', '--verify', `${name}^{commit}`], { cwd: ROOT }).catch(cause => {
    throw new Error(`Expected this clone to have the release ${name}. Write: git fetch --tags`, { cause })
  })
  return found.stdout.trim()
}
