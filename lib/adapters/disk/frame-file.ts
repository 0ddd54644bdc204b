/**
 * An append-only file of checksummed frames.
 *
 *     file    "CMESH" · format u8 · frames
 *     frame   mark u32 · length u32 · CRC-32 of bytes and syncs u32 · syncs u32 · bytes
 *
 * A killed process or a power loss can leave a torn frame at the end. That is normal, and reading stops there. Damage
 * in the middle is not: later changes would be lost, and an old value could come back. To distinguish the two, each
 * frame records in `syncs` how many syncs had completed before it. If a frame after the damage is two syncs ahead of
 * the last intact one, the damaged frame had been synced, and the file is corrupt.
 */
import { fsync } from 'node:fs'
import { type FileHandle, open } from 'node:fs/promises'
import { promisify } from 'node:util'
import { crc32 } from 'node:zlib'
import { DamagedFile } from '../../base/ports/disk.ts'

const NAME = 'CMESH'
const FORMAT = 3
const HEADER = Buffer.from([...Buffer.from(NAME), FORMAT])
const FRAME_HEADER_BYTES = 16
const MARK = 0x7e5af00d
/** The largest value, with plenty of space for keys around it. */
const FRAME_BYTES_MAX = 32 * 1024 * 1024
const READ_BYTES = 1024 * 1024
const FILE_MODE = 0o600

export class FrameFile {
  syncs = 0
  readonly #handle: FileHandle

  private constructor(handle: FileHandle) {
    this.#handle = handle
  }

  static async create(path: string): Promise<FrameFile> {
    const handle = await open(path, 'wx', FILE_MODE)
    try {
      await handle.writeFile(HEADER)
      return new FrameFile(handle)
    } catch (error) {
      await handle.close()
      throw error
    }
  }

  async append(frame: Uint8Array): Promise<void> {
    // A reader would take such a frame for the end of the file, and miss all later changes.
    if (frame.length > FRAME_BYTES_MAX)
      throw new Error(`a frame has ${frame.length} bytes, and at most ${FRAME_BYTES_MAX} fit`)
    const header = Buffer.allocUnsafe(FRAME_HEADER_BYTES)
    header.writeUInt32LE(MARK, 0)
    header.writeUInt32LE(frame.length, 4)
    header.writeUInt32LE(this.syncs, 12)
    header.writeUInt32LE(crc32(header.subarray(12), crc32(frame)), 8)
    const { bytesWritten } = await this.#handle.writev([header, frame])
    // On a full disk the write is short. Writing the rest raises the actual error.
    if (bytesWritten < header.length + frame.length)
      await this.#handle.writeFile(Buffer.concat([header, frame]).subarray(bytesWritten))
  }

  async sync(): Promise<void> {
    await syncHandle(this.#handle, 'datasync')
    this.syncs++
  }

  close(): Promise<void> {
    return this.#handle.close()
  }
}

/**
 * Syncs a file. Yarn's Plug'n'Play replaces file handles with its own, which cannot sync, so there the descriptor is
 * used. Everywhere else the handle is, because it knows whether the file is still open.
 */
export function syncHandle(handle: FileHandle, method: 'sync' | 'datasync'): Promise<void> {
  return process.versions.pnp === undefined ? handle[method]() : promisify(fsync)(handle.fd)
}

/** False if another program or release has written the file. */
export async function isFrameFile(path: string): Promise<boolean> {
  const handle = await open(path)
  try {
    const { buffer, bytesRead } = await handle.read(Buffer.alloc(HEADER.length))
    // A loss of power may have left an empty file.
    return bytesRead < HEADER.length || buffer.equals(HEADER)
  } finally {
    await handle.close()
  }
}

/**
 * Yields the frames up to the first damaged one, and throws if that one had been synced. All frames are read into the
 * same buffer, so each is valid only until the next is requested.
 */
export async function* framesOf(path: string): AsyncIterable<Uint8Array> {
  const handle = await open(path)
  try {
    let memory = Buffer.allocUnsafe(READ_BYTES)
    let position = HEADER.length
    let used = 0
    let syncs = 0
    for (;;) {
      const { bytesRead } = await handle.read(memory, used, memory.length - used, position)
      position += bytesRead
      used += bytesRead
      const bytes = memory.subarray(0, used)
      let at = 0
      let frame = frameAt(bytes, at)
      for (; typeof frame === 'object'; frame = frameAt(bytes, at)) {
        yield frame.bytes
        syncs = frame.syncs
        at = frame.end
      }
      used -= at
      if (bytesRead === 0 || frame === 'damaged') break
      // A large frame needs more memory.
      const next = at === 0 && used === memory.length ? Buffer.allocUnsafe(used * 2) : memory
      memory.copy(next, 0, at, at + used)
      memory = next
    }
    if (used > 0) await checkEnd(handle, position - used, syncs)
  } finally {
    await handle.close()
  }
}

interface Frame {
  readonly bytes: Uint8Array
  readonly syncs: number
  readonly end: number
}

/** Undefined if the bytes end before the frame does. */
function frameAt(bytes: Buffer, at: number): Frame | 'damaged' | undefined {
  if (bytes.length < at + FRAME_HEADER_BYTES) return undefined
  const length = bytes.readUInt32LE(at + 4)
  if (bytes.readUInt32LE(at) !== MARK || length > FRAME_BYTES_MAX) return 'damaged'
  const end = at + FRAME_HEADER_BYTES + length
  if (bytes.length < end) return undefined
  const frame = bytes.subarray(at + FRAME_HEADER_BYTES, end)
  if (crc32(bytes.subarray(at + 12, at + FRAME_HEADER_BYTES), crc32(frame)) !== bytes.readUInt32LE(at + 8))
    return 'damaged'
  return { bytes: frame, syncs: bytes.readUInt32LE(at + 12), end }
}

/** Throws if a frame after the damaged one proves that the damaged one had been synced. */
async function checkEnd(handle: FileHandle, from: number, syncs: number): Promise<void> {
  const mark = Buffer.alloc(4)
  mark.writeUInt32LE(MARK)
  const { size } = await handle.stat()
  const rest = Buffer.alloc(Math.min(size - from, 2 * FRAME_BYTES_MAX))
  await handle.read(rest, 0, rest.length, from)
  for (let at = rest.indexOf(mark, 1); at >= 0; at = rest.indexOf(mark, at + 1)) {
    const frame = frameAt(rest, at)
    if (typeof frame === 'object' && frame.syncs >= syncs + 2) throw new DamagedFile('a part in the middle is damaged')
  }
}
