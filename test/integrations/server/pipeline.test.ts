/** The pipeline with commands that complete when the test says so. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { beforeEach, expect, it, vi } from 'vitest'
import { Pipeline, type Use } from '../../../lib/integrations/server/pipeline.ts'
import { Turns } from '../../../lib/integrations/server/turns.ts'
import { Dice } from '../../property/fuzz/dice.ts'

const MB = 1024 ** 2

/** A command is its own reply. */
interface Command extends Use {
  readonly isAlone?: boolean
  readonly isAtOnce?: boolean
  readonly replyBytes?: number
}

const read = (...keys: number[]): Command => ({ keys, isWrite: false, group: '', bytes: 0 })
const write = (...keys: number[]): Command => ({ ...read(...keys), isWrite: true })
const times = (length: number, make: (i: number) => Command | Command[]) =>
  Array.from({ length }, (_, i) => make(i)).flat()

beforeEach(() => void vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(false))

function piped(commands: readonly Command[], onRun?: (command: Command, running: readonly Command[]) => void) {
  const running = new Map<Command, (reply: Command) => void>()
  const sent: Command[] = []
  const receiver = { isBehind: false, send: (reply: Command) => void sent.push(reply) }
  const pipeline = new Pipeline<Command, Command>(
    {
      run: command => {
        onRun?.(command, [...running.keys()])
        return command.isAtOnce ? command : new Promise(resolve => running.set(command, resolve))
      },
      useOf: command => (command.isAlone ? undefined : command),
      refusalOf: error => expect.unreachable(String(error)),
      bytesIn: ({ replyBytes = 0 }) => replyBytes
    },
    receiver
  )
  const rest = commands.values()
  void pipeline.take(() => rest.next().value)
  const end = (ended = [...running.keys()]): Promise<void> => {
    for (const command of ended) {
      running.get(command)?.(command)
      running.delete(command)
    }
    return nextTurn()
  }
  return { pipeline, receiver, running, sent, end }
}

it.each([
  ['two writes of each key', times(100, key => [write(key), write(key)]), [100, 100]],
  ['reads of one key', [write(1), ...times(20, () => read(1)), write(1)], [1, 8, 8, 4, 1]],
  ['reads at the primary', [write(1), ...times(20, () => ({ ...read(1), isAtPrimary: true })), write(1)], [1, 20, 1]],
  ['a key that is named twice', [write(1, 1), read(1, 1)], [1, 1]],
  ['a command that runs alone', [read(1), read(2), { ...read(), isAlone: true }, read(3)], [2, 1, 1]],
  ['two groups', [write(1), write(2), { ...write(3), group: 'other' }], [2, 1]],
  ['too many commands', times(300, () => read()), [256, 44]],
  ['too many keys', times(5, key => read(...Array(64).fill(key))), [4, 1]],
  ['too many bytes', times(5, key => ({ ...write(key), bytes: 4 * MB })), [4, 1]],
  ['a chain that is too long', [...times(17, () => write(1)), write(2)], Array(18).fill(1)]
])('runs so many commands in each round trip: %s', async (_, commands, expected) => {
  const { running, sent, end } = piped(commands)
  const rounds: number[] = []
  for (; running.size > 0; await end()) rounds.push(running.size)
  expect([rounds, sent]).toEqual([expected, commands])
})

it('gives a client its share of the keys while other clients have thousands under way', async () => {
  const clients = Array.from({ length: 32 }, () => piped(times(200, key => write(key))))
  // A command of an earlier test may still count.
  expect(clients[31]?.running.size).toSatisfy((share: number) => share > 32 && share <= 64)
  for (const { running, end } of clients) while (running.size > 0) await end()
  const later = piped(times(200, key => write(key)))
  expect(later.running.size).toBe(200)
  await later.end()
})

it('shares the time of a turn between the clients that wait for it', async () => {
  vi.restoreAllMocks()
  const now = vi.spyOn(performance, 'now').mockReturnValue(0)
  const turns = new Turns()
  now.mockReturnValue(2)
  const others = Array.from({ length: 9 }, () => new Turns().next())
  expect(turns.shouldYield).toBe(true)
  await Promise.all(others)
  expect(turns.shouldYield).toBe(false)
})

it('runs a read again if the server had no capacity for its reply, but no write', async () => {
  const commands = [read(1), read(2), write(3)]
  const { receiver, running, sent, end } = piped(commands)
  Object.assign(receiver, { mayHold: () => false })
  await end(commands.toReversed())
  expect([...running.keys()]).toEqual([read(2)])
  await end()
  expect(sent).toEqual(commands)
})

it('begins no waiting command while the client is behind', async () => {
  const { pipeline, receiver, running, end } = piped([write(1), write(1)])
  receiver.isBehind = true
  await end()
  expect(running.size).toBe(0)
  receiver.isBehind = false
  pipeline.advance()
  expect(running.size).toBe(1)
  await end()
})

it.each([read, write])('keeps few large replies behind a slow command', async kind => {
  const large = times(20, () => ({ ...kind(2), isAtOnce: true, replyBytes: 10 * MB }))
  const { pipeline, sent, end } = piped([write(1), ...large])
  expect(pipeline.replyBytes).toBeLessThanOrEqual(20 * MB)
  await end()
  expect(sent).toHaveLength(21)
})

it('ends its turn between commands that have waited', async () => {
  const { sent, end } = piped([write(1), ...times(20, () => ({ ...write(1), isAtOnce: true }))])
  vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(true)
  await end()
  expect(sent).toHaveLength(2)
  await vi.waitUntil(() => sent.length === 21, 600_000)
})

function isInConflict(a: Command, b: Command): boolean {
  if (a.isAlone || b.isAlone || a.group !== b.group) return true
  return (a.isWrite || b.isWrite) && a.keys.some(key => b.keys.includes(key))
}

it('keeps the order of replies and of conflicting commands, however they complete', { tags: ['long'] }, async () => {
  const dice = new Dice('pipeline')
  for (let history = 0; history < 200; history++) {
    const writeShare = history % 2 === 0 ? 0.5 : 0.05
    const commands = times(60, () => ({
      ...(dice.chance(writeShare) ? write : read)(dice.below(3), ...(dice.chance(0.2) ? [dice.below(3)] : [])),
      group: dice.chance(0.01) ? 'other' : '',
      isAlone: dice.chance(0.01),
      isAtPrimary: dice.chance(0.3),
      isAtOnce: dice.chance(0.3),
      replyBytes: dice.chance(0.2) ? 9 * MB : 0
    }))
    const begun: Command[] = []
    const wrong: Command[] = []
    const { pipeline, receiver, running, sent, end } = piped(commands, (command, others) => {
      const later = begun.filter(other => commands.indexOf(other) > commands.indexOf(command))
      const isRepeated = command.isWrite && begun.includes(command)
      if (isRepeated || [...others, ...later].some(other => isInConflict(command, other))) wrong.push(command)
      begun.push(command)
    })
    for (let round = 0; round < 1_000 && sent.length < commands.length; round++) {
      const wasBehind = receiver.isBehind
      receiver.isBehind = dice.chance(0.1)
      if (wasBehind) pipeline.advance()
      await end([...running.keys()].filter(() => dice.chance(0.5)))
    }
    expect([wrong, sent.map(reply => commands.indexOf(reply))]).toEqual([[], [...commands.keys()]])
  }
})
