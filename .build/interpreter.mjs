/**
 * Puts the Lua interpreter `fengari` into the program of the thread that runs scripts. Only that thread loads it.
 *
 * Scripts get four of Lua's libraries (`scripts/lua.ts`), so the others are left out. With `io`, `os`, `debug` and
 * `package` go the code that starts programs, and the dependencies `tmp` and `readline-sync`.
 */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { rolldown } from 'rolldown'

const PROGRAM = join(import.meta.dirname, '..', 'dist', 'lib', 'integrations', 'redis', 'scripts', 'program.js')
const UNUSED = /[\\/]fengari[\\/]src[\\/](liolib|loslib|ldblib|loadlib|lcorolib|lutf8lib|fengarilib|linit)\.js$/

/** Replaces the compiled program by its bundle, and returns the modules in it. */
export async function bundleInterpreter() {
  const bundle = await rolldown({
    input: PROGRAM,
    platform: 'node',
    plugins: [{ name: 'no unused libraries', load: id => (UNUSED.test(id) ? 'module.exports = {}' : null) }]
  })
  const { output } = await bundle.generate({ format: 'esm', codeSplitting: false })
  await bundle.close()
  const [{ code, moduleIds }] = output
  writeFileSync(PROGRAM, code)
  rmSync(`${PROGRAM}.map`, { force: true })
  return moduleIds
}
