/**
 * Tests what the changed files need, in at most half a minute: `npm run quick`. These are the files that differ from the
 * last commit, or else those of the last commit. Folders decide, and not imports, because each scenario imports the
 * whole mesh. `npm test` runs the rest.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'

/** For each folder of `lib`, the tests that say most about it, beside its unit tests. `test/tidy.test.ts` checks the list. */
const TESTS = JSON.parse(readFileSync(new URL('scenarios.json', import.meta.url), 'utf8'))
const ALWAYS = ['test/tidy.test.ts', 'test/docs']
const PROJECTS = ['--project', 'inside', '--project', 'few-partitions']

const git = (...args) => execFileSync('git', args, { encoding: 'utf8' }).split('\n').filter(Boolean)
const uncommitted = [...git('diff', '--name-only', 'HEAD'), ...git('ls-files', '--others', '--exclude-standard')]
const changed = uncommitted.length > 0 ? uncommitted : git('diff', '--name-only', 'HEAD~1')

const tests = changed.flatMap(file => {
  if (file.endsWith('.test.ts')) return [file]
  const [, feature] = /^lib\/features\/([\w-]+)\//.exec(file) ?? []
  if (feature !== undefined) return [`test/features/${feature}/`]
  const [, folder] = /^lib\/([\w-]+)\//.exec(file) ?? []
  if (folder === undefined) return []
  const unitTests = existsSync(`test/unit/${folder}`) ? [`test/unit/${folder}/`] : []
  return [...unitTests, ...(TESTS[folder] ?? []).map(name => `test/${name}`)]
})
const chosen = new Set([...ALWAYS, ...tests])

for (const [command, ...args] of [
  ['biome', 'ci', ...changed.filter(file => /\.(ts|json)$/.test(file) && existsSync(file))],
  ['tsc', '--noEmit', '-p', 'tsconfig.json'],
  ['vitest', 'run', '--config', 'test/vitest.config.ts', ...PROJECTS, '--tags-filter', '!long', ...chosen]
]) {
  const { status } = spawnSync('npx', [command, ...args], { stdio: 'inherit' })
  if (status !== 0) process.exit(1)
}
