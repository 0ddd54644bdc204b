/** Many clients send a command in one turn. The clock is that of the test. */
import type { Socket } from 'node:net'
import { performance } from 'node:perf_hooks'
import { Duplex } from 'node:stream'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { beforeEach, expect, it, vi } from 'vitest'
import { Backlog } from '../../../lib/integrations/server/backlog.ts'
import { Connection, type Conversation } from '../../../lib/integrations/server/connection.ts'

let nowMs = 0
let begun: string[] = []

beforeEach(async () => {
  await nextTurn()
  vi.spyOn(performance, 'now').mockImplementation(() => nowMs)
  begun = []
})

/** A new client sends one command, which takes this long. */
function send(command: string, takesMs: number, isUnauthenticated = false): void {
  const received: string[] = []
  const conversation: Conversation<string, string> = {
    hasQuit: false,
    hasQuietCommands: false,
    heldBytes: 0,
    isUnauthenticated,
    useOf: () => undefined,
    refusalOf: String,
    bytesIn: () => 0,
    receive: piece => received.push(`${piece}`),
    next: () => received.shift(),
    run(name) {
      nowMs += takesMs
      begun.push(name)
      return 'OK'
    },
    write: (reply, output) => output.write(reply)
  }
  const socket = new Duplex({ read: () => {}, write: (_, __, done) => done() })
  Object.assign(socket, { setTimeout: () => socket })
  new Connection(socket as Socket, conversation, new Backlog())
  socket.emit('data', Buffer.from(command))
}

/** The commands that have begun in each turn, from this one on. */
async function turns(count: number): Promise<string[]> {
  const all: string[] = []
  for (; all.length < count; await nextTurn()) {
    // The clients that wait must ask for the next turn before the test does.
    await new Promise(resolve => process.nextTick(resolve))
    all.push(begun.splice(0).join(''))
  }
  return all
}

it('short commands of many clients begin in one turn', async () => {
  for (const command of 'abcdefgh') send(command, 1)
  expect(await turns(1)).toEqual(['abcdefgh'])
})

it('long commands of many clients are spread over several turns', async () => {
  for (const command of 'abcdefgh') send(command, 10)
  expect(await turns(3)).toEqual(['abc', 'def', 'gh'])
})

it('a client does not overtake those that wait', async () => {
  for (const command of 'abc') send(command, 100)
  setImmediate(() => send('d', 1))
  expect(await turns(4)).toEqual(['a', 'b', 'c', 'd'])
})

it('a password does not wait in line', async () => {
  for (const command of 'abc') send(command, 100)
  send('p', 1, true)
  expect(await turns(3)).toEqual(['ap', 'b', 'c'])
})
