/** A client that shows replies as they are: errors with their words, and whether a string is a status. */
import { connect, type Socket } from 'node:net'
import type { Line } from './redis-lines.ts'

/** A string begins with the sign of its type. */
export type Reply = string | readonly Reply[]

export class RedisClient {
  readonly #socket: Socket
  #text = ''
  #wake = (): void => {}

  constructor(path: string) {
    this.#socket = connect(path)
    this.#socket.on('data', piece => {
      this.#text += piece.toString('latin1')
      this.#wake()
    })
  }

  /** Sends all commands at once, and returns their replies. */
  async ask(lines: readonly Line[]): Promise<Reply[]> {
    const parts = lines.map(line => `*${line.length}\r\n${line.map(word => `$${word.length}\r\n${word}\r\n`).join('')}`)
    this.#socket.write(parts.join(''), 'latin1')
    for (;;) {
      const replies = this.#read(lines.length)
      if (replies !== undefined) return replies
      await new Promise<void>(resolve => {
        this.#wake = resolve
      })
    }
  }

  /** Undefined if some of the replies are not here yet. */
  #read(count: number): Reply[] | undefined {
    const replies: Reply[] = []
    let at = 0
    while (replies.length < count) {
      const found = replyAt(this.#text, at)
      if (found === undefined) return undefined
      replies.push(found.reply)
      at = found.end
    }
    this.#text = this.#text.slice(at)
    return replies
  }
}

function replyAt(text: string, at: number): { reply: Reply; end: number } | undefined {
  const lineEnd = text.indexOf('\r\n', at)
  if (lineEnd === -1) return undefined
  const line = text.slice(at, lineEnd)
  const sign = line[0] as string
  const size = Number(line.slice(1)) * (sign === '%' ? 2 : 1)
  let end = lineEnd + 2
  if (sign === '$' && size >= 0) {
    if (text.length < end + size + 2) return undefined
    return { reply: `$${text.slice(end, end + size)}`, end: end + size + 2 }
  }
  // RESP 2 has two forms of null, and no library tells them apart.
  if (size < 0) return { reply: sign === ':' ? line : '$-1', end }
  if (!'*~%'.includes(sign)) return { reply: line, end }
  const parts: Reply[] = sign === '*' ? [] : [sign]
  for (let i = 0; i < size; i++) {
    const part = replyAt(text, end)
    if (part === undefined) return undefined
    parts.push(part.reply)
    end = part.end
  }
  return { reply: parts, end }
}
