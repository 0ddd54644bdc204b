/** Runs an endless script, and prints whether the process comes to rest afterwards. */
import { rejects } from 'node:assert'
import { setTimeout as sleep } from 'node:timers/promises'
import { ScriptThread } from '../../lib/integrations/redis/scripts/script-thread.ts'

const script = { source: Buffer.from('while true do end'), given: { KEYS: [], ARGV: [] } }
// The thread keeps no process alive.
const alive = setInterval(() => {}, 1_000)
const running = new ScriptThread().run(script, () => null)
await rejects(running, /has run for more than/)
let isIdle = false
for (let i = 0; i < 20 && !isIdle; i++) {
  const before = process.cpuUsage()
  await sleep(1_000)
  isIdle = process.cpuUsage(before).user < 20_000
}
console.log(isIdle ? 'idle' : 'busy')
clearInterval(alive)
