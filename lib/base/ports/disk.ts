/**
 * The disk of one member: numbered files with frames. A frame is written as a whole or not at all.
 *
 * One conformance suite holds the real disk and the simulated one to these guarantees:
 *
 * 1. `open` takes over the files of an earlier process that has exited, and never those of a running one. Two processes
 *    never get the same files.
 * 2. `open` gives the frames in the order in which they were written. It stops before the first one that was not written
 *    as a whole. If a frame was damaged later, after a `sync`, it throws `DamagedFile`. So it does if the files have
 *    become shorter since `close`.
 * 3. Everything that was appended survives the exit of the process. Everything before the last `sync` survives a loss of
 *    power.
 * 4. `begin` and then `dropOlder` leave only the frames that were appended since `begin`.
 * 5. Nothing here blocks the event loop for longer than one frame takes.
 * 6. `dropOrphaned` removes the files of an exited process as a whole. It leaves them if a process has taken them over.
 *
 * Each method rejects if the disk is full or broken, and with `FilesTaken` if the files are gone. The caller then gives the
 * files up with `discard`, and may begin again.
 */
export interface Disk {
  /** The folder, for messages. */
  readonly folder: string
  /**
   * The frames that another process has left, or undefined if there are none. `waitMs`: how long to wait for a process that
   * may still run.
   */
  open(waitMs: number): Promise<LeftFrames | undefined>
  /** Free space for more files. */
  freeBytes(): Promise<number>
  /** Begins the next file. All later frames go there. */
  begin(): Promise<void>
  /** One call at a time. The caller may use the memory of the frame again when it has resolved. */
  append(frame: Uint8Array): Promise<void>
  sync(): Promise<void>
  /** Removes all files before the latest one. */
  dropOlder(): Promise<void>
  /** Removes all files. With `setAside`, one copy stays for people who want to look into it. */
  discard(options?: { readonly setAside: boolean }): Promise<void>
  /** Notes that this process has exited, so that another one can take over its files at once. */
  close(): Promise<void>
  /**
   * One name for each exited process whose files nobody has taken over. This call and the next may run beside any
   * other.
   */
  listOrphaned(): Promise<string[]>
  /** Removes the files with these names. Files that were set aside go too, a day after their last change. */
  dropOrphaned(names: readonly string[]): Promise<void>
}

/**
 * The caller ends each iteration before its next call. Otherwise a file stays open. A frame is valid until the caller asks
 * for the next one.
 */
export interface LeftFrames {
  readonly all: AsyncIterable<Uint8Array>
  /** Only the frames since the last `begin`. */
  readonly latest: AsyncIterable<Uint8Array>
}

/** Files that cannot be read, or were written by a later release. */
export class DamagedFile extends Error {
  override readonly name = 'DamagedFile'
}

/** Somebody has removed the files, or another process has taken them over. */
export class FilesTaken extends Error {
  override readonly name = 'FilesTaken'
}
