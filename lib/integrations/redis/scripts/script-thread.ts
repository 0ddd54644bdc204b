/**
 * The thread that runs the scripts of a server, one after the other. A script that takes too long is stopped with its
 * thread, and the next one gets a new thread. So the application never waits for a script.
 *
 *   thread: redis.call(…) ─▶ sleeps ─────────────────────▶ goes on
 *   server:                  runs the command, and wakes it
 */
import { once } from 'node:events'
import { MessageChannel, type MessagePort, Worker } from 'node:worker_threads'
import { NO_LIST, plain, Refusal, type Reply, Status, Unsupported } from '../replies.ts'
import type { LuaScript, LuaValue } from './lua.ts'
import type { ThreadData, ThreadMessage } from './program.ts'
import { SCRIPT_MS_MAX, ScriptTimer } from './script-timer.ts'

/** Runs a command of the script. Its error has the words of Redis. While a promise is pending, all scripts wait. */
export type CallCommand = (words: readonly Buffer[]) => Reply | Promise<Reply>

const WAITING_MAX = 1_024
const MEMORY = { maxOldGenerationSizeMb: 32, maxYoungGenerationSizeMb: 8 }

const CLOSED = 'ERR the server has closed'
const EXITED = 'the thread of the scripts has exited'
const NO_PROGRAM =
  'ERR scripts need a file of cachemesh that is not there. A bundler has probably left it out. Keep cachemesh out of the bundle (external).'
const TOO_SLOW = `ERR the script has run for more than ${SCRIPT_MS_MAX} ms. It has changed no key.`
const TOO_MUCH_MEMORY = `ERR the script needs more than ${MEMORY.maxOldGenerationSizeMb} MB of memory. It has changed no key.`
/** Lua's error for a library or function that scripts have in Redis, and not here. */
const MISSING_IN_LUA = /a nil value \((?:global|field) '(cjson|cmsgpack|struct|bit|sha1hex|setresp|getn|pow)'\)/

interface Started {
  readonly worker: Worker
  readonly replies: MessagePort
}

export class ScriptThread {
  readonly #signal = new Int32Array(new SharedArrayBuffer(4))
  #worker: Promise<Started> | undefined
  #last: Promise<unknown> = Promise.resolve()
  #waiting = 0
  #isClosed = false
  /** Stops the script that is running. */
  #stop = (_why: Refusal): void => {}

  /** Returns the result of the script. It rejects with a `Refusal` if the script has not come to its end. */
  async run(script: LuaScript, call: CallCommand): Promise<Reply> {
    if (this.#waiting >= WAITING_MAX) throw new Unsupported('TRYAGAIN too many scripts are waiting at this server')
    this.#waiting++
    const turn = this.#last.then(() => this.#run(script, call))
    // The caller of this script gets its error. The next script only waits for it to settle.
    this.#last = turn.catch(() => {})
    try {
      return replyOf(await turn)
    } finally {
      this.#waiting--
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.#stop(new Refusal(CLOSED))
    // If the thread has failed to start, there is nothing to stop, and the script that needed it has received the
    // error.
    const started = await this.#worker?.catch(() => undefined)
    await started?.worker.terminate()
  }

  async #run({ source, given }: LuaScript, call: CallCommand): Promise<LuaValue> {
    if (this.#isClosed) throw new Refusal(CLOSED)
    this.#worker ??= startWorker(this.#signal)
    const ending = new AbortController()
    this.#stop = why => ending.abort(why)
    let timer: ScriptTimer | undefined
    try {
      const { worker, replies } = await this.#worker
      timer = new ScriptTimer(() => this.#stop(new Unsupported(TOO_SLOW)))
      const words = given && { KEYS: given.KEYS.map(exact), ARGV: given.ARGV.map(exact) }
      worker.postMessage({ source: exact(source), given: words } satisfies LuaScript)
      for (;;) {
        const [message] = (await once(worker, 'message', ending)) as [Exclude<ThreadMessage, 'ready'>]
        if ('result' in message) return message.result
        const answer = call(message.call.map(bufferOf))
        replies.postMessage(luaOf(answer instanceof Promise ? await timer.pausedFor(answer) : answer))
        Atomics.add(this.#signal, 0, 1)
        Atomics.notify(this.#signal, 0)
      }
    } catch (error) {
      // If the thread has failed to start, the caller gets that error below.
      void this.#worker.then(({ worker }) => worker.terminate()).catch(() => {})
      this.#worker = undefined
      throw ending.signal.aborted ? ending.signal.reason : reasonOf(error as NodeJS.ErrnoException)
    } finally {
      timer?.stop()
    }
  }
}

async function startWorker(signal: Int32Array): Promise<Started> {
  const { port1, port2 } = new MessageChannel()
  // Some bundlers look for exactly this form, and then bundle the file too.
  const worker = new Worker(new URL('./program.js', import.meta.url), {
    name: 'cachemesh scripts',
    workerData: { signal, replies: port2 } satisfies ThreadData,
    transferList: [port2],
    resourceLimits: MEMORY,
    // The options of Node belong to the application.
    execArgv: [],
    // The interpreter then writes the float 3 as Redis does, and not as 3.0.
    env: { FENGARICONF: '{"LUA_COMPAT_FLOATSTRING":true}' }
  })
  worker.unref()
  // An idle thread has no other error listener, and an unhandled 'error' event would terminate the process.
  worker.on('error', () => {})
  await once(worker, 'message')
  return { worker, replies: port1 }
}

function reasonOf(error: NodeJS.ErrnoException): Refusal {
  if (error.code === 'ERR_WORKER_OUT_OF_MEMORY') return new Unsupported(TOO_MUCH_MEMORY)
  if (error.code?.endsWith('MODULE_NOT_FOUND') || error.code === 'ERR_INVALID_URL') return new Unsupported(NO_PROGRAM)
  return new Unsupported(`ERR ${EXITED}: ${error.message}`, EXITED)
}

/** Copies a view, because `postMessage` would clone its whole underlying buffer. */
function exact(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes)
}

function bufferOf(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
}

function luaOf(given: Reply): LuaValue {
  const reply = plain(given)
  if (reply === NO_LIST) return null
  if (reply instanceof Status) return { ok: reply.text }
  if (reply instanceof Refusal) return { err: reply.message }
  if (typeof reply === 'string') return exact(Buffer.from(reply))
  if (reply instanceof Uint8Array) return exact(reply)
  return Array.isArray(reply) ? reply.map(luaOf) : (reply as number | null)
}

function replyOf(value: LuaValue): Reply {
  // Redis replies with this value for any number that does not fit into 64 bits.
  if (typeof value === 'number') return Math.abs(value) < 2 ** 63 ? value : -(2n ** 63n)
  if (value === null || value instanceof Uint8Array) return value
  if ('ok' in value) return new Status(value.ok)
  return 'err' in value ? errorOf(value.err) : value.map(replyOf)
}

function errorOf(message: string): Refusal {
  const missing = MISSING_IN_LUA.exec(message)?.[1]
  return missing === undefined ? new Refusal(message) : new Unsupported(message, `scripts cannot use ${missing}`)
}
