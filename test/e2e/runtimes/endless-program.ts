/** Runs an endless script, and waits until its thread has exited. */
import { ok, rejects } from 'node:assert'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { ScriptThread } from '../../../lib/integrations/redis/scripts/script-thread.ts'

const script = (source: string) => ({ source: Buffer.from(source), given: { KEYS: [], ARGV: [] } })
// The thread keeps no process alive.
const alive = setInterval(() => {}, 1_000)
const thread = new ScriptThread()
await thread.run(script('return 1'), () => null)
// Deno reports the exit of a thread that still runs. So only Linux can tell.
const tasks = readdirSync('/proc/self/task').map(id => `/proc/self/task/${id}/comm`)
const task = tasks.find(path => readFileSync(path, 'utf8').startsWith('worker-'))
ok(task, 'Deno has renamed its threads')
await rejects(
  thread.run(script('while true do end'), () => null),
  /has run for more than/
)
for (let i = 0; i < 400 && existsSync(task); i++) await sleep(100)
console.log(existsSync(task) ? 'running' : 'ended')
clearInterval(alive)
