/**
 * Creates a folder and its parents, accessible only to this user. Node's `mkdir` with `recursive` is not used, because
 * it reports a read-only disk as ENOENT, and never returns in `/proc`.
 */
import { mkdir } from 'node:fs/promises'
import { dirname } from 'node:path'

const FOLDER_MODE = 0o700

export async function makeFolder(path: string, hasParent = false): Promise<void> {
  try {
    await mkdir(path, { mode: FOLDER_MODE })
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    if (code === 'EEXIST') return
    if (code !== 'ENOENT' || hasParent || dirname(path) === path) throw error
    await makeFolder(dirname(path))
    await makeFolder(path, true)
  }
}
