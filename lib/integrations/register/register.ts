/**
 * `cachemesh/register`: runs an unchanged application without Redis.
 *
 *   CACHEMESH_NAME=shop node --import cachemesh/register app.js
 *
 * Before the application loads, it starts a member and a Redis server in this process, and sets REDIS_URL or the
 * variables of `redis-variables.ts`. The server is there until the application has finished. The member then hands its keys
 * over, as the last step of the process.
 *
 * Child processes inherit both the option and the variables. They use the server of their parent, because a member in each
 * short-lived child would move a share of the keys there and back.
 */
import cluster from 'node:cluster'
import { basename } from 'node:path'
import { isMainThread } from 'node:worker_threads'
import { atExit, beforeTermination } from '../../adapters/process-end.ts'
import { WrongUsage } from '../cli/call.ts'
import { environment, optionsIn, setVariable } from './environment.ts'
import { MemberThread } from './member-thread.ts'
import { inheritsServer, partsOf, redisVariablesIn } from './redis-variables.ts'

/** NODE_OPTIONS also reaches the programs that start the application. They would take its port and a share of its keys. */
const LAUNCHER = /^(npm|npx|pnpm|yarn|pm2|pm2-runtime)(-cli|-[\d.]+)?(\.[cm]?js)?$/

/** The main module of an application in the fork mode of PM2. Its cluster mode uses `node:cluster`. */
const PM2_CONTAINER = 'ProcessContainerFork.js'

const program = basename(process.argv[1] ?? '')

// Worker threads load this module too. They inherit the variables, and share the server of their process.
if (isMainThread && !LAUNCHER.test(program)) {
  try {
    register()
  } catch (error) {
    if (!(error instanceof WrongUsage)) throw error
    process.stderr.write(`cachemesh/register: ${error.message}\n`)
    process.exit(1)
  }
}

function register(): void {
  const env = environment()
  const variables = redisVariablesIn(env)
  // Workers are the application itself. Each needs a member, so that the keys have backups in other processes.
  const isWorker = cluster.isWorker || program === PM2_CONTAINER
  if (!isWorker && inheritsServer(variables, env)) return
  const thread = new MemberThread(optionsIn(env), env)
  const parts = partsOf(thread.waitForUrl())
  for (const { name, part } of variables) setVariable(name, parts[part])
  atExit(() => thread.leave())
  beforeTermination(() => thread.leave())
}
