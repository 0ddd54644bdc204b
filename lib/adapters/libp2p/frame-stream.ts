/**
 * Length-prefixed framing over one lane of the muxer. Each frame is preceded by its length in four bytes, big-endian.
 *
 * A stream preserves the order of bytes, but not their boundaries: one `send` may arrive in many pieces, and many sends
 * in one. A delivered frame belongs to the receiver. It may be a view of a larger buffer, so the receiver should copy
 * any part that it keeps for long.
 *
 * `onEnd` reports the end of the stream once. The stream ends when it closes here, when the peer closes its half, or
 * when the peer breaks the rules. `onEnd` does not follow a call of `abort`.
 *
 * Not promised: a limit for the pace of frames. They are delivered as they arrive, and the receiver limits its own
 * work.
 */
import { allocate, release, retain } from '../../base/memory.ts'
import type { MuxStream } from './muxer.ts'

export interface FrameStreamEvents {
  onFrame(frame: Uint8Array): void
  onEnd(reason: string): void
  /**
   * Called when there is capacity again after `send` has refused a frame. It may be called from inside another call, so
   * it should only record the fact.
   */
  onDrain(): void
}

/**
 * The most bytes that may wait in one stream. All of them wait here, except for 128 KiB in the socket. An empty stream
 * takes one larger frame.
 */
const QUEUED_BYTES_MAX = 8 * 1024 * 1024

/** `onDrain` is called when at most these bytes wait. So a refused sender can then send several frames. */
const DRAIN_BYTES = QUEUED_BYTES_MAX / 2

const HEADER_BYTES = 4
/** A stream copies the header before `write` returns, so all frames can share this memory. */
const HEADER = Buffer.alloc(HEADER_BYTES)

/**
 * The buffer of a frame that comes in pieces starts with this size and grows by this factor. For a frame of a megabyte,
 * a quarter more bytes are copied.
 */
const BODY_GROWTH_FACTOR = 8
const BODY_BYTES_MIN = 32 * 1024

/** Sends and receives frames on one stream. */
export class FrameStream {
  readonly #stream: MuxStream
  readonly #reader: FrameReader
  #events: FrameStreamEvents | undefined
  #hasRefused = false

  constructor(stream: MuxStream, frameBytesMax: number, events: FrameStreamEvents) {
    this.#stream = stream
    this.#events = events
    this.#reader = new FrameReader(frameBytesMax, frame => this.#events?.onFrame(frame))
    // This event delivers the bytes that arrived before this frame stream existed.
    stream.addEventListener('message', event => {
      for (const piece of event.data instanceof Uint8Array ? [event.data] : event.data) this.#onBytes(piece)
    })
    stream.onBytes = bytes => this.#onBytes(bytes)
    stream.addEventListener('close', event => this.#end(event.error?.message ?? 'the connection closed'))
    stream.addEventListener('remoteCloseWrite', () => this.#end('the peer closed the link'))
    stream.addEventListener('drain', () => this.#onDrain())
  }

  /** Replaces the listener and the limit for frames. Does nothing once the stream has closed. */
  setEvents(events: FrameStreamEvents, frameBytesMax: number): void {
    if (this.#events === undefined) return
    this.#events = events
    this.#reader.frameBytesMax = frameBytesMax
  }

  /** Returns false if the frame was not taken, because too much waits or the stream has closed. */
  send(frame: Uint8Array): boolean {
    if (this.#events === undefined || this.#stream.writeStatus !== 'writable') return false
    const queuedBytes = this.#stream.queuedBytes
    if (queuedBytes > 0 && queuedBytes + frame.length > QUEUED_BYTES_MAX) {
      this.#hasRefused = true
      return false
    }
    HEADER.writeUInt32BE(frame.length)
    this.#stream.write(HEADER, frame)
    return true
  }

  abort(reason: string): void {
    this.#events = undefined
    this.#stream.abort(new Error(reason))
  }

  #onBytes(bytes: Uint8Array): void {
    // The receiver of a frame may have closed the link. The rest of the piece was not meant for the next link.
    if (this.#events === undefined) return
    if (this.#reader.push(bytes, () => this.#events !== undefined)) return
    // `#end` comes first, because the abort causes a close event, and the listener should get this reason instead.
    this.#end('the peer announced a frame over the limit')
    this.#stream.abort(new Error('frame over the limit'))
  }

  #onDrain(): void {
    if (!this.#hasRefused || this.#stream.status !== 'open' || this.#stream.queuedBytes > DRAIN_BYTES) return
    this.#hasRefused = false
    this.#events?.onDrain()
  }

  #end(reason: string): void {
    const events = this.#events
    this.#events = undefined
    events?.onEnd(reason)
  }
}

/** Assembles frames from pieces of any size. */
export class FrameReader {
  /** A longer frame is refused as soon as its length is known, before any memory is allocated for it. */
  frameBytesMax: number
  readonly #onFrame: (frame: Uint8Array) => void
  #headerBytes = 0
  #body: Buffer | undefined
  #bodyBytes = 0
  #frameBytes = 0

  constructor(frameBytesMax: number, onFrame: (frame: Uint8Array) => void) {
    this.frameBytesMax = frameBytesMax
    this.#onFrame = onFrame
  }

  /** Returns false if a frame is over the limit. All later bytes are then useless. */
  push(piece: Uint8Array, isWanted: () => boolean = () => true): boolean {
    let at = 0
    while (at < piece.length && isWanted()) {
      if (this.#body === undefined) {
        at = this.#readHeader(piece, at)
        if (this.#headerBytes < HEADER_BYTES) return true
        if (this.#frameBytes > this.frameBytesMax) return false
        at += this.#begin(piece, at, this.#frameBytes)
      } else at += this.#readBody(piece, at, this.#body)
    }
    return true
  }

  /** Returns the offset after the bytes that it has read. */
  #readHeader(piece: Uint8Array, from: number): number {
    let at = from
    if (this.#headerBytes === 0) this.#frameBytes = 0
    for (; this.#headerBytes < HEADER_BYTES && at < piece.length; this.#headerBytes++)
      this.#frameBytes = this.#frameBytes * 256 + (piece[at++] as number)
    return at
  }

  #begin(piece: Uint8Array, at: number, frameBytes: number): number {
    this.#headerBytes = 0
    if (piece.length - at >= frameBytes) {
      this.#onFrame(retain(piece.subarray(at, at + frameBytes)))
      return frameBytes
    }
    this.#bodyBytes = 0
    this.#body = allocate(this.#bodyBytesFor(piece.length - at))
    return 0
  }

  /**
   * The size of the buffer for a frame. It depends on the bytes that have come and not on the announced length: four
   * bytes can announce sixteen megabytes.
   */
  #bodyBytesFor(bytes: number): number {
    return Math.min(this.#frameBytes, Math.max(BODY_BYTES_MIN, bytes * BODY_GROWTH_FACTOR))
  }

  #readBody(piece: Uint8Array, at: number, incomplete: Buffer): number {
    const taken = Math.min(this.#frameBytes - this.#bodyBytes, piece.length - at)
    const body = this.#enlarged(incomplete, this.#bodyBytes + taken)
    body.set(piece.subarray(at, at + taken), this.#bodyBytes)
    this.#bodyBytes += taken
    const isWhole = this.#bodyBytes === this.#frameBytes
    this.#body = isWhole ? undefined : body
    if (isWhole) this.#onFrame(body)
    return taken
  }

  #enlarged(body: Buffer, bytes: number): Buffer {
    if (bytes <= body.length) return body
    const larger = allocate(this.#bodyBytesFor(bytes))
    larger.set(body.subarray(0, this.#bodyBytes))
    release(body)
    return larger
  }
}
