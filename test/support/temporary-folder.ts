/** Each run of the tests has a temporary folder of its own, and removes it with all that the tests have left there. */
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

export function setup(): () => void {
  // The name is short, because the path of a Unix socket has a limit.
  const folder = mkdtempSync(join(tmpdir(), 'cm-'))
  // Some tests run programs as another user.
  chmodSync(folder, 0o1777)
  process.env.TMPDIR = folder
  return () => rmSync(folder, { recursive: true, force: true })
}
