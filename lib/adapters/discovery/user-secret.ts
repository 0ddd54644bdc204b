/**
 * The default secret, which all members of one user on a host share without configuration. It is kept in a file that
 * only this user can read, so other users can reach the port of a member, but cannot join.
 *
 * The first member creates the file. It writes the secret under a temporary name and then links it into place, so
 * nobody reads a partial secret, and only one of several concurrent members succeeds.
 */
import { randomBytes } from 'node:crypto'
import { constants } from 'node:fs'
import { type FileHandle, link, open, unlink, utimes, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import type { Logger } from '../../base/ports/runtime.ts'
import { makePrivateDirectory, userDirectory, WRITABLE_BY_GROUP } from './private-directory.ts'
import { oneAtATime, repeat } from './repeated-work.ts'

const FILE = 'secret'
const SECRET_BYTES = 32
const SECRET_CHARACTERS = 44

const REFRESH_MS = 5_000

let isRefreshing = false

/** If the secret cannot be shared, this member gets one of its own, and runs alone. */
export async function userSecret(log: Logger): Promise<Uint8Array> {
  try {
    const dir = await userDirectory()
    const secret = await sharedSecret(dir)
    if (!isRefreshing) repeat(REFRESH_MS, secretRefresher(dir, secret, log))
    isRefreshing = true
    return Buffer.from(secret, 'base64')
  } catch (err) {
    log.warn(
      { err, code: 'CACHEMESH_NO_SECRET' },
      `this member shares no secret with the other processes of its user, so it stays alone: ${(err as Error).message}`
    )
    return randomBytes(SECRET_BYTES)
  }
}

export async function sharedSecret(dir: string): Promise<string> {
  await makePrivateDirectory(dir)
  const path = join(dir, FILE)
  return (await readSecret(path)) ?? (await publish(path, newSecret()))
}

/**
 * Touches the file, because systems remove old files from their temporary directory, and rewrites it if it is missing.
 * Otherwise the next process would create a different secret, and be unable to join.
 */
export async function refreshSecret(dir: string, secret: string): Promise<void> {
  // The directory may be gone too, and another user may have taken its name.
  await makePrivateDirectory(dir, WRITABLE_BY_GROUP)
  const path = join(dir, FILE)
  const found = (await readSecret(path)) ?? (await publish(path, secret))
  if (found !== secret)
    throw new Error(`somebody has removed ${path}, and another process has made a new one, so restart this one`)
  const now = new Date()
  await utimes(path, now, now)
}

/**
 * Returns the periodic refresh. Errors may be transient, so it keeps running, and warns only once until the next
 * success.
 */
export function secretRefresher(dir: string, secret: string, log: Logger): () => Promise<void> {
  let hasWarned = false
  return async () => {
    try {
      await oneAtATime(dir, () => refreshSecret(dir, secret))
      hasWarned = false
    } catch (err) {
      if (hasWarned) return
      hasWarned = true
      log.warn(
        { err, code: 'CACHEMESH_SECRET_LOST' },
        `processes that start now may not find this one: ${(err as Error).message}`
      )
    }
  }
}

function newSecret(): string {
  return randomBytes(SECRET_BYTES).toString('base64')
}

/** Returns the secret that is in the file afterwards. Another member may have been first. */
async function publish(path: string, secret: string): Promise<string> {
  const draft = `${path}.${process.pid}.${randomBytes(6).toString('hex')}`
  await writeFile(draft, secret, { flag: 'wx', mode: 0o600 })
  try {
    await link(draft, path)
  } catch (error) {
    if (codeOf(error) !== 'EEXIST') throw error
  } finally {
    await unlink(draft)
  }
  return (await readSecret(path)) ?? (await publish(path, secret))
}

/** Undefined if there is no file. */
async function readSecret(path: string): Promise<string | undefined> {
  let file: FileHandle
  try {
    file = await open(path, constants.O_RDONLY | constants.O_NOFOLLOW)
  } catch (error) {
    if (codeOf(error) === 'ENOENT') return undefined
    throw error
  }
  try {
    const { uid, mode, size } = await file.stat()
    const ownUid = process.getuid?.()
    if (ownUid !== undefined && (uid !== ownUid || (mode & 0o077) !== 0)) throw damaged(path, 'others can read it')
    if (size !== SECRET_CHARACTERS) throw damaged(path, `it has ${size} bytes instead of ${SECRET_CHARACTERS}`)
    return await file.readFile('utf8')
  } finally {
    await file.close()
  }
}

function damaged(path: string, problem: string): MeshError {
  return new MeshError(
    'ERR_MESH_SECRET',
    `${path} has the secret of your processes on this host, and ${problem}: remove it and restart them, or give createMesh a secret`
  )
}

function codeOf(error: unknown): string | undefined {
  return (error as NodeJS.ErrnoException).code
}
