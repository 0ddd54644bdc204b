/** Runs a script whose commands reply with 1, 2 and 3, and prints its result. With the argument `slow`, the second waits. */
import { setTimeout as sleep } from 'node:timers/promises'
import { ScriptThread } from '../../../lib/integrations/redis/scripts/script-thread.ts'
import { SCRIPT_MS_MAX } from '../../../lib/integrations/redis/scripts/script-timer.ts'

const source = Buffer.from("return {redis.call('a'), redis.call('b'), redis.call('c')}")
const thread = new ScriptThread()
let calls = 0

// The system may stop the server just before it wakes the thread. By then, the thread may wait for its next reply.
const { notify } = Atomics
let wakeLate = (): unknown => undefined
Atomics.notify = (signal, index) => {
  wakeLate = () => notify(signal as Int32Array, index)
  return notify(signal as Int32Array, index)
}

function replyAfterWakeUps(): number {
  for (let i = 0; i < 20; i++) {
    wakeLate()
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5)
  }
  return ++calls
}

function replySlowly(): number | Promise<number> {
  return ++calls === 2 ? sleep(1.5 * SCRIPT_MS_MAX, calls) : calls
}

const reply = process.argv[2] === 'slow' ? replySlowly : replyAfterWakeUps

// The thread keeps no process alive.
const alive = setInterval(() => {}, 1_000)
console.log(JSON.stringify(await thread.run({ source, given: { KEYS: [], ARGV: [] } }, reply)))
await thread.close()
clearInterval(alive)
