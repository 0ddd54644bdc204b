/**
 * The program of the thread that runs scripts. `script-thread.ts` starts it at the first script, and stops it.
 * The build puts the interpreter into this file.
 *
 * Lua strings are byte arrays, which `resourceLimits` does not count. This file therefore counts every byte that a
 * script allocates, including those that are already garbage.
 */
import { runInThisContext } from 'node:vm'
import { type MessagePort, parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import { type Fengari, type LuaScript, type LuaValue, runScript } from './lua.ts'

/** From the thread to the server. */
export type ThreadMessage = 'ready' | { readonly call: readonly Uint8Array[] } | { readonly result: LuaValue }

export interface ThreadData {
  /** Changes when the reply to a command is here. */
  readonly signal: Int32Array
  /** In Deno, `receiveMessageOnPort` cannot read `parentPort`. */
  readonly replies: MessagePort
}

const TEXT_BYTES_MAX = 48 * 1024 ** 2
/** Far above the server's limit, because this one also counts the time in which the application is blocked. */
const DENO_MS_MAX = 5_000

const port = parentPort as NonNullable<typeof parentPort>
const { signal, replies } = workerData as ThreadData
let textBytes = 0

function count(bytes: number): void {
  textBytes += bytes
  if (textBytes > TEXT_BYTES_MAX)
    throw new RangeError(`the script has made more than ${TEXT_BYTES_MAX} bytes of text. It has changed no key.`)
}

function countByteArrays(): void {
  const counting: Uint8ArrayConstructor = new Proxy(Uint8Array, {
    construct(made, given, maker) {
      const [size] = given
      count(typeof size === 'number' ? size : (size?.length ?? 0))
      return Reflect.construct(made, given, maker === counting ? made : maker)
    }
  })
  // Methods like `slice` look for the constructor here.
  Object.defineProperty(Uint8Array.prototype, 'constructor', { value: counting })
  globalThis.Uint8Array = counting
}

/** Waits until the server has run the command. */
function call(words: readonly Uint8Array[]): LuaValue {
  const before = Atomics.load(signal, 0)
  port.postMessage({ call: words.map(exact) } satisfies ThreadMessage)
  // A loop, because a late `notify` for the previous reply may wake this thread too early.
  while (Atomics.load(signal, 0) === before) Atomics.wait(signal, 0, before)
  const reply: LuaValue = receiveMessageOnPort(replies)?.message
  count(bytesIn(reply))
  return reply
}

function bytesIn(value: LuaValue): number {
  if (value instanceof Uint8Array) return value.length
  return Array.isArray(value) ? value.reduce((sum, part) => sum + bytesIn(part), 0) : 0
}

/** Copies a view, because `postMessage` would clone its whole underlying buffer. */
function exact(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes)
}

/** In Deno, `terminate` does not stop a thread that computes or waits. So the thread stops itself. */
function withDeadline(work: () => LuaValue): LuaValue {
  if (!('deno' in process.versions)) return work()
  Object.assign(globalThis, { work })
  return runInThisContext('work()', { timeout: DENO_MS_MAX })
}

function run(fengari: Fengari, script: LuaScript): LuaValue {
  textBytes = 0
  const result = withDeadline(() => runScript(fengari, script, call))
  // The script may have caught the memory error. Throwing it again ends the thread, so the server discards the changes.
  count(0)
  return result
}

countByteArrays()
// The interpreter captures `Uint8Array` when it loads, so it must load after `countByteArrays`. The package is
// CommonJS, which has no top-level `await`.
import('fengari').then(({ default: fengari }) => {
  port.on('message', (script: LuaScript) => port.postMessage({ result: run(fengari, script) } satisfies ThreadMessage))
  port.postMessage('ready' satisfies ThreadMessage)
})
