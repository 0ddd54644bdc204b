/**
 * Puts the Lua interpreter `fengari` into the program of the thread that runs scripts. Only that thread loads it.
 *
 * Scripts get four of Lua's libraries (`scripts/lua.ts`), so the others are left out. With `io`, `os`, `debug` and
 * `package` go the code that starts programs, and the dependencies `tmp` and `readline-sync`.
 */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { rolldown } from 'rolldown'
import { mustMatch } from './replace.mjs'

const PROGRAM = join(import.meta.dirname, '..', 'dist', 'lib', 'integrations', 'redis', 'scripts', 'program.js')
const UNUSED = ['liolib', 'loslib', 'ldblib', 'loadlib', 'lcorolib', 'lutf8lib', 'fengarilib', 'linit']

/** Replaces the compiled program by its bundle, and returns the modules in it. */
export async function bundleInterpreter() {
  const bundle = await rolldown({ input: PROGRAM, platform: 'node', plugins: UNUSED.map(withoutLibrary) })
  const { output } = await bundle.generate({ format: 'esm', codeSplitting: false })
  await bundle.close()
  const [{ code, moduleIds }] = output
  writeFileSync(PROGRAM, code)
  rmSync(`${PROGRAM}.map`, { force: true })
  return moduleIds
}

function withoutLibrary(library) {
  const file = join('fengari', 'src', `${library}.js`)
  return mustMatch({ name: 'no unused libraries', expected: file, load: id => (id.endsWith(file) ? 'module.exports = {}' : null) })
}
