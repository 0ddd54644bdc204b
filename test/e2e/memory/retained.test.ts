/** A small entry must not keep the request in which it was made: by a key that is cut from it, or by its async context. */
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it } from 'vitest'
import { PROGRAMS } from '../processes.ts'

it.each(['near', 'writeBehind'])('a cache with %s keeps no requests of the application', async option => {
  const { stdout } = await promisify(execFile)(process.execPath, [
    '--expose-gc',
    join(PROGRAMS, 'memory/retained.js'),
    option
  ])
  expect(Number.parseFloat(stdout)).toBeLessThan(25)
})
