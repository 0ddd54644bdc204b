/**
 * The echo sends the same bytes over a bare connection, without a map or placement. So it shows the limit of Node on
 * this machine. A request has a number, a length and a key. The answer has the number, a length and the value. The
 * requests of one turn leave in one write, and so do the answers to one read.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net'

const HEADER_BYTES = 8

export async function startEcho(valueBytes: number): Promise<{ port: number; server: Server }> {
  const value = Buffer.alloc(valueBytes, 7)
  const answer = (socket: Socket): void => {
    socket.setNoDelay(true)
    const reader = new MessageReader()
    socket.on('error', () => socket.destroy())
    socket.on('data', (piece: Buffer) => {
      const answers: Buffer[] = []
      reader.push(piece, number => answers.push(headerOf(number, value.length), value))
      if (answers.length > 0) socket.write(Buffer.concat(answers))
    })
  }
  const server = createServer(answer)
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return { port: (server.address() as AddressInfo).port, server }
}

export class EchoClient {
  readonly #socket: Socket
  readonly #waiting = new Map<number, (value: Buffer) => void>()
  #outgoing: Buffer[] = []
  #lastNumber = 0

  private constructor(socket: Socket) {
    this.#socket = socket
    const reader = new MessageReader()
    socket.on('data', (piece: Buffer) =>
      reader.push(piece, (number, body) => {
        this.#waiting.get(number)?.(body)
        this.#waiting.delete(number)
      })
    )
  }

  static async open(port: number): Promise<EchoClient> {
    const socket = connect(port, '127.0.0.1')
    socket.setNoDelay(true)
    await once(socket, 'connect')
    return new EchoClient(socket)
  }

  get(key: string): Promise<Buffer> {
    const number = ++this.#lastNumber
    if (this.#outgoing.length === 0) queueMicrotask(() => process.nextTick(() => this.#flush()))
    const body = Buffer.from(key, 'latin1')
    this.#outgoing.push(headerOf(number, body.length), body)
    return new Promise(resolve => this.#waiting.set(number, resolve))
  }

  close(): void {
    this.#socket.destroy()
  }

  #flush(): void {
    this.#socket.write(Buffer.concat(this.#outgoing))
    this.#outgoing = []
  }
}

/** Joins pieces of any size to whole messages. */
class MessageReader {
  #rest: Buffer = Buffer.alloc(0)

  push(piece: Buffer, onMessage: (number: number, body: Buffer) => void): void {
    const bytes = this.#rest.length === 0 ? piece : Buffer.concat([this.#rest, piece])
    let at = 0
    while (bytes.length - at >= HEADER_BYTES) {
      const end = at + HEADER_BYTES + bytes.readUInt32BE(at + 4)
      if (end > bytes.length) break
      onMessage(bytes.readUInt32BE(at), Buffer.from(bytes.subarray(at + HEADER_BYTES, end)))
      at = end
    }
    this.#rest = bytes.subarray(at)
  }
}

function headerOf(number: number, bodyBytes: number): Buffer {
  const header = Buffer.allocUnsafe(HEADER_BYTES)
  header.writeUInt32BE(number, 0)
  header.writeUInt32BE(bodyBytes, 4)
  return header
}
