/**
 * If V8 allocated decoded values in the old generation, each read would leave over a kilobyte there. The record or the
 * near entry of a read would leave about 250 bytes.
 */
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it } from 'vitest'
import { PROGRAMS } from '../processes.ts'

/** V8 may still pretenure the request of a `getMany`, with its keys. That is 65 bytes for each read of this program. */
const BYTES_PER_READ_MAX = 100

async function oldBytesPerRead(kind: string, start: string, values: string): Promise<number> {
  const flags = ['--min-semi-space-size=16', '--max-semi-space-size=16']
  const command = [...flags, join(PROGRAMS, 'memory/pretenuring.js'), kind, start, values]
  const { stdout } = await promisify(execFile)(process.execPath, command)
  return Number.parseFloat(stdout)
}

it.each(['rows', 'rich', 'numbers', 'dictionaries'])(
  'values stay in the young generation although the first ones lived long: %s',
  async kind => {
    expect(await oldBytesPerRead(kind, 'waiting', 'copy')).toBeLessThan(BYTES_PER_READ_MAX)
  }
)

// Frozen values are read through a near entry, even on their primary.
it.each(['copy', 'frozen'])(
  'records stay in the young generation although the first reads ran during a full collection: %s',
  async values => {
    expect(await oldBytesPerRead('rich', 'marking', values)).toBeLessThan(BYTES_PER_READ_MAX)
  }
)
