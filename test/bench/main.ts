/** `npm run bench -- NAME [options]` runs the benchmark in the file of that name, whose header describes its options. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { exitOnSignals, refuse } from '../support/command-line.ts'

const BENCHMARKS: Record<string, { readonly about: string; readonly nodeFlags?: readonly string[] }> = {
  app: { about: 'CPU time, latency and stale reads of a whole application, beside Redis and other caches' },
  production: { about: 'HTTP servers with PostgreSQL over a network: cold, empty, warm, and around a deploy' },
  sessions: { about: 'CPU time and latency of Express requests with a session, beside Redis and PostgreSQL' },
  calls: { about: 'throughput and latency of single calls, beside Redis' },
  busy: { about: 'pods under CPU quotas, beside Redis: steady load, one overloaded pod, a join and a deploy' },
  replay: { about: 'database calls for a trace file of your own, beside Redis' },
  rss: { about: 'the resident memory of a full process, beside the documented size of its container' },
  repair: { about: 'a rolling deploy and two crashes of processes that hold gigabytes' },
  days: { about: 'the guarantees during ordinary operations, on real processes' },
  restart: { about: 'a restart of all processes with `persist`' },
  regions: { about: 'replication lag between two regions' },
  postgres: { about: 'invalidation lag and trigger cost with a real PostgreSQL' },
  crowd: { about: 'join time and idle cost of up to 60 real processes' },
  scale: {
    about: 'the cost of a crash, a join and a deploy in a large simulated mesh',
    nodeFlags: ['--max-semi-space-size=128', '--max-old-space-size=6144']
  }
}

const USAGE = [
  'Usage: npm run bench -- NAME [options]',
  ...Object.entries(BENCHMARKS).map(([name, { about }]) => `  ${name.padEnd(12)}${about}`)
].join('\n')

const [name = refuse(USAGE), ...options] = process.argv.slice(2)
if (!Object.hasOwn(BENCHMARKS, name)) refuse(`Expected the name of a benchmark, got '${name}'.\n${USAGE}`)

const args = [...(BENCHMARKS[name]?.nodeFlags ?? []), join(import.meta.dirname, `${name}.js`), ...options]
const benchmark = spawn(process.execPath, args, { stdio: 'inherit' })
exitOnSignals()
process.once('exit', () => benchmark.kill())
const [code] = await once(benchmark, 'exit')
process.exitCode = code ?? 1
