/** Places where Deno differs from Node. The variable DENO names its program. */
import { describe, expect, it } from 'vitest'
import { run } from '../package/packed.ts'
import { PROGRAMS } from '../processes.ts'

const inDeno = (...args: string[]) =>
  run(process.env.DENO as string, ['run', '--allow-all', ...args], { cwd: PROGRAMS })

describe.skipIf(!process.env.DENO)('a process of Deno', () => {
  it('gives a script the replies of its commands', async () => {
    expect(await inDeno('redis/script-program.js')).toEqual({ code: 0, output: '[1,2,3]\n' })
  })

  // Only Linux shows the threads of a process in /proc.
  it.runIf(process.platform === 'linux')('stops an endless script', { timeout: 60_000 }, async () => {
    expect(await inDeno('runtimes/endless-program.js')).toEqual({ code: 0, output: expect.stringMatching(/^ended$/m) })
  })
})
