/**
 * Clients of a Redis server that do little beside sending, so that the server is what is measured. Each one sends some
 * commands at once, and sends the next ones when it has all replies.
 */
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { varyingTexts } from './workload.ts'

const CLIENTS = 50
const KEYS = 50_000
const FIELDS = 1_000
const nextValue = varyingTexts(100)

interface Work {
  readonly words: () => readonly string[]
  /** How many lines a reply has. A value has its length on a line of its own. */
  readonly lines: number
}

const anyOf = (name: string, count: number): string => `${name}:${Math.floor(Math.random() * count)}`

const WORK = {
  GET: { words: () => ['GET', anyOf('key', KEYS)], lines: 2 },
  SET: { words: () => ['SET', anyOf('key', KEYS), nextValue()], lines: 1 },
  'INCR of one key': { words: () => ['INCR', 'counter'], lines: 1 },
  'HSET in a hash of 1,000 fields': {
    words: () => ['HSET', 'hash', anyOf('field', FIELDS), '20 bytes of a value.'],
    lines: 1
  }
} satisfies Record<string, Work>

export const REDIS_WORK = Object.keys(WORK) as (keyof typeof WORK)[]

const forKeys = (name: string, lines: (key: string) => string[][]): string[][] => namesOf(name, 100).flatMap(lines)
const SETS = forKeys('key', key => [['SET', key, nextValue()]])

/** Each reply has one line. `EXEC` repeats those of its commands. */
export const PIPELINES: Readonly<Record<string, readonly (readonly string[])[]>> = {
  'SET of 100 keys': SETS,
  'SET of 100 keys in MULTI': [['MULTI'], ...SETS, ['EXEC']],
  'INCR and EXPIRE of 100 keys': forKeys('count', key => [
    ['INCR', key],
    ['EXPIRE', key, '60']
  ]),
  'ten HSET in each of ten hashes': namesOf('hash', 10).flatMap(key =>
    namesOf('field', 10).map(field => ['HSET', key, field, nextValue()])
  )
}

export class RedisLoad {
  readonly #sockets: readonly Socket[]

  private constructor(sockets: readonly Socket[]) {
    this.#sockets = sockets
  }

  /** Connects to the server, and gives it all keys and fields. */
  static async open(path: string): Promise<RedisLoad> {
    const sockets = Array.from({ length: CLIENTS }, () => connect(path))
    await Promise.all(sockets.map(socket => once(socket, 'connect')))
    const load = new RedisLoad(sockets)
    const [first] = sockets as [Socket]
    await exchange(
      first,
      namesOf('key', KEYS)
        .map(key => requestOf(['SET', key, nextValue()]))
        .join(''),
      KEYS
    )
    const fields = namesOf('field', FIELDS).flatMap(field => [field, nextValue()])
    await exchange(first, requestOf(['HSET', 'hash', ...fields]), 1)
    return load
  }

  /** Commands a second, and the CPU time of the server for each. */
  async run(work: keyof typeof WORK, atOnce: number, ms: number): Promise<{ callsPerS: number; serverUs: number }> {
    const { words, lines } = WORK[work] as Work
    const cpuBeforeUs = await this.#serverCpuUs()
    const beganMs = performance.now()
    let calls = 0
    const goOn = async (socket: Socket): Promise<void> => {
      while (performance.now() - beganMs < ms) {
        await exchange(socket, Array.from({ length: atOnce }, () => requestOf(words())).join(''), lines * atOnce)
        calls += atOnce
      }
    }
    await Promise.all(this.#sockets.map(goOn))
    const tookMs = performance.now() - beganMs
    return { callsPerS: (calls / tookMs) * 1_000, serverUs: ((await this.#serverCpuUs()) - cpuBeforeUs) / calls }
  }

  /** The mean time that one client waits for all replies of a pipeline. */
  async pipelineMs(commands: (typeof PIPELINES)[string], ms: number): Promise<number> {
    const requests = commands.map(requestOf).join('')
    const lines = commands[0]?.[0] === 'MULTI' ? 2 * commands.length - 2 : commands.length
    const beganMs = performance.now()
    let count = 0
    for (; performance.now() - beganMs < ms; count++) await exchange(this.#sockets[0] as Socket, requests, lines)
    return (performance.now() - beganMs) / count
  }

  close(): void {
    for (const socket of this.#sockets) socket.destroy()
  }

  /** Redis tells its own CPU time, and so does serveRedis. The reply comes in one piece. */
  async #serverCpuUs(): Promise<number> {
    const reply = await exchange(this.#sockets[0] as Socket, requestOf(['INFO', 'cpu']), 4)
    const [user, system] = ['user', 'sys'].map(part => Number(new RegExp(`used_cpu_${part}:(\\S+)`).exec(reply)?.[1]))
    return ((user as number) + (system as number)) * 1e6
  }
}

function namesOf(name: string, count: number): string[] {
  return Array.from({ length: count }, (_, i) => `${name}:${i}`)
}

function requestOf(words: readonly string[]): string {
  return `*${words.length}\r\n${words.map(word => `$${word.length}\r\n${word}\r\n`).join('')}`
}

/** Sends requests, and resolves with the replies when they have so many lines. */
function exchange(socket: Socket, requests: string, lines: number): Promise<string> {
  return new Promise((resolve, reject) => {
    const pieces: Buffer[] = []
    let missing = lines
    const onData = (piece: Buffer): void => {
      pieces.push(piece)
      for (let end = piece.indexOf('\n'); end >= 0; end = piece.indexOf('\n', end + 1)) missing--
      if (missing > 0) return
      socket.off('data', onData).off('error', reject)
      const replies = Buffer.concat(pieces).toString('latin1')
      if (replies.startsWith('-')) reject(new Error(`The server refused a command: ${replies.slice(0, 200)}`))
      else resolve(replies)
    }
    socket.on('data', onData).on('error', reject)
    socket.write(requests, 'latin1')
  })
}
