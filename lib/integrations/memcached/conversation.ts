/** Parses and runs one client's requests in the Memcached text protocol: a line, followed by a value for a write. */

import type { Database } from '../redis/session.ts'
import type { Conversation, Output } from '../server/connection.ts'
import { Input } from '../server/input.ts'
import type { Use } from '../server/pipeline.ts'
import { COMMANDS, type Line, refused, TOO_LARGE, useOf, WRONG_FORMAT, withoutOldValue } from './commands.ts'

const NOTHING = Buffer.alloc(0)
const KEY_LENGTH_MAX = 250
const LINE_BYTES_MAX = 1024 ** 2
const VALUE_BYTES_MAX = 14 * 1024 ** 2
/** Unsupported commands that are followed by a value, which must be skipped. Each maps to the index of its length. */
const LENGTH_PLACES: ReadonlyMap<string, number> = new Map(Object.entries({ append: 4, prepend: 4, ms: 2 }))

class LineTooLong extends Error {}
const LONG_LINE = () => new LineTooLong(`a line has more than ${LINE_BYTES_MAX} bytes. Ask for fewer keys.`)

interface Request {
  readonly line: Line
  readonly isQuiet: boolean
  /** The bytes that follow the line, with their line end. */
  readonly blockBytes: number
  /** The reply to a request that cannot run. */
  refusal: string | undefined
  data: Buffer
}

/** A reply is a Latin-1 string. It is empty for a request with `noreply`. */
export class MemcachedConversation implements Conversation<Request, string> {
  readonly hasQuietCommands = true
  hasQuit = false
  isDisconnected = false
  readonly #cache: Database
  readonly #input = new Input()
  /** A request whose line has been read, but whose value has not fully arrived. */
  #begun: Request | undefined

  constructor(cache: Database) {
    this.#cache = cache
  }

  get heldBytes(): number {
    return this.#input.heldBytes
  }

  receive(piece: Buffer): void {
    this.#input.push(piece)
  }

  next(): Request | undefined {
    const request = this.#begun ?? this.#readLine()
    const isComplete = request !== undefined && this.#readValue(request)
    this.#begun = isComplete ? undefined : request
    return isComplete ? request : undefined
  }

  #readLine(): Request | undefined {
    const end = this.#input.lineEnd(LINE_BYTES_MAX, LONG_LINE)
    if (end === undefined) return undefined
    const text = this.#input.line(end)
    const words = text.split(' ').filter(Boolean)
    this.hasQuit = isLast(text, words)
    if (this.hasQuit) return undefined
    const request = requestOf(words)
    // Otherwise the lines of a refused value would run as commands.
    if (request.refusal !== undefined) this.#input.skip(request.blockBytes)
    return request
  }

  /** False if bytes are missing. */
  #readValue(request: Request): boolean {
    if (request.refusal !== undefined || request.blockBytes === 0) return !this.#input.isSkipping
    const block = this.#input.block(request.blockBytes)
    if (block === undefined) return false
    request.data = block.subarray(0, -2)
    if (block.toString('latin1', request.data.length) !== '\r\n') request.refusal = 'CLIENT_ERROR bad data chunk'
    return true
  }

  useOf({ line, data, refusal }: Request): Use | undefined {
    return refusal === undefined ? useOf(line, data) : undefined
  }

  async run({ line, data, refusal, isQuiet }: Request): Promise<string> {
    const cache = this.#cache
    const command = COMMANDS.get(line[0] as string)
    if (this.isDisconnected && command?.kind === 'read') return ''
    let reply = refusal ?? (await command?.run(cache, line, data).catch(refused))
    if (reply === TOO_LARGE && line[0] === 'set') reply = await withoutOldValue(cache, line)
    return isQuiet ? '' : `${reply}\r\n`
  }

  refusalOf(error: unknown): string {
    return `${error instanceof LineTooLong ? `CLIENT_ERROR ${error.message}` : refused(error)}\r\n`
  }

  bytesIn(reply: string): number {
    return reply.length
  }

  write(reply: string, output: Output): void {
    output.write(reply)
  }
}

/** True for a line that closes the connection. */
function isLast(text: string, [name = '']: Line): boolean {
  // A request of the binary protocol begins with this byte. Its value may have lines that look like commands.
  if (name === 'quit' || text.startsWith('\x80')) return true
  // Blocks cross-protocol attacks: a web page can make a browser send an HTTP request whose body contains commands.
  return !COMMANDS.has(name) && text.includes('HTTP/')
}

function requestOf(words: Line): Request {
  const { least = 0, kind } = COMMANDS.get(words[0] ?? '') ?? {}
  // 'noreply' may also be the name of a key.
  const isQuiet = words.at(-1) === 'noreply' && words.length > least + 1 && kind !== 'read' && kind !== 'readAndTouch'
  const line = isQuiet ? words.slice(0, -1) : words
  const { blockBytes = 0, refusal } = checked(line)
  return { line, isQuiet, blockBytes, refusal, data: NOTHING }
}

function checked(line: Line): Partial<Pick<Request, 'blockBytes' | 'refusal'>> {
  const [name = '', , flags, time, length] = line
  const place = LENGTH_PLACES.get(name)
  if (place !== undefined) {
    const blockBytes = /^\+?\d+$/.test(line[place] ?? '') ? Number(line[place]) + 2 : 0
    return { blockBytes, refusal: `SERVER_ERROR this server does not know ${name}. Use set, or gets and cas.` }
  }
  const command = COMMANDS.get(name)
  if (command === undefined || line.length <= command.least || line.length > command.most + 1)
    return { refusal: 'ERROR' }
  const refusal = line.some(word => word.length > KEY_LENGTH_MAX) ? WRONG_FORMAT : undefined
  if (command.kind !== 'store') return { refusal }
  if (!/^\d{1,10} -?\d{1,10} \d{1,10}$/.test(`${flags} ${time} ${length}`)) return { refusal: WRONG_FORMAT }
  return {
    blockBytes: Number(length) + 2,
    refusal: refusal ?? (Number(length) > VALUE_BYTES_MAX ? TOO_LARGE : undefined)
  }
}
