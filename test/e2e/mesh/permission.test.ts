/** A process under Node's permission model. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { run } from '../package/packed.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const PERMISSION = ['--permission', '--allow-net']
const PROGRAM = `
const { createMesh } = require('./dist/commonjs/index.js')
createMesh({ name: 'permission', listen: '127.0.0.1:0' }).then(mesh => mesh.leave())`

it('a warning names the flags for the temporary directory, and they are enough', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'permission-'))
  onTestFinished(() => rmSync(dir, { recursive: true }))
  const start = (...flags: string[]) =>
    run(process.execPath, [...PERMISSION, '--allow-fs-read=*', ...flags, '--eval', PROGRAM], {
      cwd: ROOT,
      env: { TMPDIR: dir }
    })
  const advice = [`--allow-fs-read=${dir}`, `--allow-fs-write=${dir}`]

  expect((await start()).output).toContain(advice.join(' '))
  expect(await start(...advice)).toEqual({ code: 0, output: expect.not.stringContaining('CacheMeshWarning') })
  // The directory of this user exists now, and can be read.
  expect((await start()).output).toContain(advice.join(' '))
})
