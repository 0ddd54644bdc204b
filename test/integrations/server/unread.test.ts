/** The memory that a client takes while it does not read. */
import type { Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { MemcachedConversation } from '../../../lib/integrations/memcached/conversation.ts'
import { Backlog } from '../../../lib/integrations/server/backlog.ts'
import { Connection } from '../../../lib/integrations/server/connection.ts'

const MESSAGES = Array.from({ length: 1_000 }, (_, i) => `message ${i}\r\n`)

/** The socket takes one write, and the others when the client begins to read. Each message comes in a turn of its own. */
async function withWaitingMessages() {
  const written: (string | Buffer)[] = []
  let beginToRead = (): void => {}
  const write = (part: string | Buffer, _: string, done: () => void): void => {
    if (written.push(part) === 1) beginToRead = done
    else done()
  }
  const socket = new Duplex({ read: () => {}, write, decodeStrings: false, highWaterMark: 1 })
  Object.assign(socket, { setTimeout: () => socket, destroySoon: () => socket.end() })
  const connection = new Connection(socket as Socket, new MemcachedConversation({} as never), new Backlog())
  for (const message of MESSAGES) {
    connection.push(message)
    await nextTurn()
  }
  return { connection, written, beginToRead }
}

it.each(['stays open', 'closes'])(
  'keeps small messages in a few buffers, and sends all if the server %s',
  async how => {
    const { connection, written, beginToRead } = await withWaitingMessages()
    if (how === 'closes') connection.end()
    await nextTurn()
    beginToRead()
    await nextTurn()
    expect(written.join('')).toBe(MESSAGES.join(''))
    expect(written.slice(1, -1).map(part => Buffer.isBuffer(part))).toEqual([true, true, true])
  }
)
