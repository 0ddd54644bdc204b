/**
 * `cachemesh/register`: runs an unchanged application without Redis.
 *
 *   CACHEMESH_NAME=shop node --import cachemesh/register app.js
 *
 * Before the application loads, it starts a member and a Redis server in this process, and sets REDIS_URL. The server is
 * there until the application has finished. The member then hands its keys over, as the last step of the process.
 */
import { basename } from 'node:path'
import { isMainThread } from 'node:worker_threads'
import { WrongUsage } from '../cli/call.ts'
import { beforeProcessEnds } from './before-end.ts'
import { environment, optionsIn, setVariable, urlVariablesIn } from './environment.ts'
import { MemberThread } from './member-thread.ts'

/** NODE_OPTIONS also reaches the programs that start the application. They would take its port and a share of its keys. */
const LAUNCHER = /^(npm|npx|pnpm|yarn|pm2|pm2-runtime)(-cli|-[\d.]+)?(\.[cm]?js)?$/

// Worker threads load this module too. They inherit the URL, and share the server of their process.
if (isMainThread && !LAUNCHER.test(basename(process.argv[1] ?? ''))) {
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
  const variables = urlVariablesIn(env)
  const thread = new MemberThread(optionsIn(env), env)
  const url = thread.waitForUrl()
  for (const variable of variables) setVariable(variable, url)
  beforeProcessEnds(() => thread.leave())
}
