/**
 * The command `npm run release`, in a small project with a repository of its own.
 *
 * @module-tag long
 */
import { execFileSync } from 'node:child_process'
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { run } from './packed.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const MANIFEST = {
  name: 'cachemesh',
  version: '0.1.0',
  license: 'MIT',
  type: 'commonjs',
  exports: './index.js',
  files: ['index.js', 'index.d.ts'],
  scripts: { build: 'node --version' }
}

it('names each mistake, and then checks the package and prints the command that publishes it', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-release-'))
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }))
  const write = (file: string, text: string): void => writeFileSync(join(dir, file), text)
  const commit = (): void => {
    const author = ['-c', 'user.name=test', '-c', 'user.email=test@localhost']
    execFileSync('git', ['add', '--all'], { cwd: dir })
    execFileSync('git', [...author, 'commit', '--quiet', '--message', 'a step'], { cwd: dir })
  }
  const release = (...args: string[]) => run(process.execPath, ['.build/release.mjs', ...args], { cwd: dir })
  const refusal = (text: string) => ({ code: 1, output: expect.stringContaining(text) })

  execFileSync('git', ['init', '--quiet'], { cwd: dir })
  cpSync(join(ROOT, '.build/release.mjs'), join(dir, '.build/release.mjs'))
  symlinkSync(join(ROOT, 'node_modules'), join(dir, 'node_modules'))
  write('.gitignore', 'node_modules\n.artifacts\n')
  write('package.json', `${JSON.stringify(MANIFEST, null, 2)}\n`)
  write('index.js', 'exports.one = 1\n')
  write('index.d.ts', 'export declare const one: number\n')
  write('CHANGELOG.md', '## [0.1.0] - Unreleased\n')
  write('README.md', 'git clone ADDRESS\n')
  commit()

  expect(await release()).toEqual(refusal('got none. Write: npm run release -- --repository https://'))
  expect(await release('--repository', 'git@host:owner/shop.git')).toEqual(refusal('got git@host:owner/shop.git.'))
  const repository = await pages(['/owner/shop/blob/HEAD/index.js', '/owner/shop/raw/HEAD/mesh.svg'])
  const args = ['--repository', `${repository}/owner/shop.git`]

  write('index.js', 'exports.one = 2\n')
  expect(await release(...args)).toEqual(refusal('got some in index.js. Commit or remove them.'))
  commit()
  expect(await release(...args)).toEqual(refusal('and the day of the release, got "## [0.1.0] - Unreleased"'))
  write('CHANGELOG.md', '## [0.1.0] - 2030-01-01\n')
  commit()
  expect(await release(...args)).toEqual(refusal(`got "ADDRESS". Write ${repository}/owner/shop there`))
  write('README.md', '[code](index.js#L1) ![picture](mesh.svg) [gone](gone.md)\n')
  commit()
  expect(await release(...args)).toEqual(refusal(`${repository}/owner/shop/blob/HEAD/gone.md: 404`))
  write('README.md', '[code](index.js#L1) ![picture](mesh.svg)\n')
  commit()

  const { code, output } = await release(...args)
  expect(output).toContain('cachemesh 0.1.0 is ready')
  expect(output).toMatch(/\n {2}npm publish \.\/\.artifacts\/cachemesh-0\.1\.0\.tgz\n {2}git tag v0\.1\.0\n/)
  expect(code).toBe(0)
  expect(JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8'))).toEqual({
    ...MANIFEST,
    repository: { type: 'git', url: `git+${repository}/owner/shop.git` },
    homepage: `${repository}/owner/shop#readme`,
    bugs: `${repository}/owner/shop/issues`
  })
})

/** A server that has these pages. Returns its address. */
async function pages(paths: readonly string[]): Promise<string> {
  const server = createServer(({ url = '' }, response) => response.writeHead(paths.includes(url) ? 200 : 404).end())
  await new Promise<void>(listening => server.listen(0, '127.0.0.1', listening))
  onTestFinished(() => void server.close())
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}
