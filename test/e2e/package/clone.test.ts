/** The command `cachemesh` in a clone: it exists before the build, and builds when that is necessary. */
import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, utimesSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { run } from './packed.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const { bin } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as { bin: { cachemesh: string } }

/** It stands for the real build, which takes half a minute. */
const BUILD = `
const { mkdirSync, writeFileSync } = require('node:fs')
for (const folder of ['lib', 'commonjs']) mkdirSync('dist/' + folder, { recursive: true })
writeFileSync('dist/lib/index.js', '')
writeFileSync('dist/commonjs/cli.js', 'console.log("arguments:", ...process.argv.slice(2))')
writeFileSync('dist/commonjs/package.json', '{}')
`

it('npm can link the command before the build', () => {
  const listed = execFileSync('git', ['ls-files', '--stage', bin.cachemesh], { cwd: ROOT, encoding: 'utf8' })
  expect(listed, `${bin.cachemesh} must be committed as a program`).toMatch(/^100755 /)
})

it('the command says what to do without packages, builds once, and builds again after a change', async () => {
  const clone = mkdtempSync(join(tmpdir(), 'cachemesh-clone-'))
  onTestFinished(() => rmSync(clone, { recursive: true, force: true }))
  for (const file of [bin.cachemesh, '.build/fresh.mjs']) cpSync(join(ROOT, file), join(clone, file))
  mkdirSync(join(clone, 'demo'))
  writeFileSync(join(clone, 'tsconfig.json'), '{}')
  writeFileSync(join(clone, 'build.cjs'), BUILD)
  writeFileSync(join(clone, 'package.json'), '{ "scripts": { "build": "node build.cjs" } }')
  const command = () => run(process.execPath, [bin.cachemesh, 'demo'], { cwd: clone })

  expect(await command()).toEqual({ code: 1, output: expect.stringContaining('npm install') })
  mkdirSync(join(clone, 'node_modules', 'typescript'), { recursive: true })
  const built = 'arguments: demo\nBuilding cachemesh first. That takes about half a minute.\n'
  const asItWas = 'arguments: demo\n'
  expect(await command()).toEqual({ code: 0, output: built })
  expect(await command()).toEqual({ code: 0, output: asItWas })
  const later = new Date(Date.now() + 60_000)
  utimesSync(join(clone, 'tsconfig.json'), later, later)
  expect(await command()).toEqual({ code: 0, output: built })
})
