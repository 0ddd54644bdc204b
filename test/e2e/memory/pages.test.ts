/** The store keeps its bytes in resizable buffers (`lib/base/pages.ts`), which each runtime treats in its own way. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { run } from '../package/packed.ts'
import { PROGRAMS } from '../processes.ts'

const cwd = join(PROGRAMS, 'memory')
const DONE = { code: 0, output: 'done\n' }

/** This Node, and the programs that CI names in the environment. */
const RUNTIMES = [
  { name: 'Node', program: process.execPath, args: ['--expose-gc'] },
  { name: 'Deno', program: process.env.DENO, args: ['run', '--allow-all', '--v8-flags=--expose-gc'] },
  { name: 'Bun', program: process.env.BUN, args: [] }
]

describe.for(RUNTIMES)('the pages of the store, on $name', ({ name, program, args }) => {
  const runCase = (which: string) =>
    run(program as string, [...args, 'pages-program.js', which, mkdtempSync(join(tmpdir(), 'pages-'))], { cwd })
  const mapsPages = Boolean(program) && name !== 'Bun'

  it.runIf(program)('pass through sockets, files and codecs, and never reach the application', async () => {
    expect(await runCase('values')).toEqual(DONE)
  })

  // Other systems may compress or swap the pages before they are released.
  it.runIf(mapsPages && process.platform === 'linux')('leave the RSS as soon as they are released', async () => {
    expect(await runCase('release')).toEqual(DONE)
  })

  it.runIf(mapsPages)('stop counting towards the limit when the collector frees them', async () => {
    expect(await runCase('collect')).toEqual(DONE)
  })
})
