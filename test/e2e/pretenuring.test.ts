/** If V8 allocated decoded values in the old generation, each read would leave over a kilobyte there. */
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it } from 'vitest'
import { PROGRAMS } from './processes.ts'

it.each(['rows', 'rich', 'numbers', 'dictionaries'])(
  'values stay in the young generation although the first ones lived long: %s',
  async kind => {
    const command = ['--min-semi-space-size=16', '--max-semi-space-size=16', join(PROGRAMS, 'pretenuring.js'), kind]
    const { stdout } = await promisify(execFile)(process.execPath, command)
    expect(Number.parseFloat(stdout)).toBeLessThan(100)
  }
)
