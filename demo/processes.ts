/** Starts the processes of the demo, and stops them with it. Each is a small HTTP server. */
import { type ChildProcess, fork } from 'node:child_process'
import { join } from 'node:path'

/** A fatal error of the demo, whose message explains what to do. */
export class DemoError extends Error {}

/** Warnings of the mesh are among the events of the dashboard. In the terminal, they would hide the scenario's output. */
const QUIET = { NODE_NO_WARNINGS: '1' }

const children = new Set<ChildProcess>()

process.on('exit', () => {
  for (const child of children) child.kill('SIGKILL')
})

export interface Started {
  readonly child: ChildProcess
  readonly url: string
  readonly ended: Promise<void>
}

/**
 * Starts a program of this folder. Resolves when it listens, and rejects if it exits before. On a busy machine that takes
 * minutes, so there is no deadline.
 */
export function start(program: string, args: readonly string[], env: NodeJS.ProcessEnv = QUIET): Promise<Started> {
  const child = fork(join(import.meta.dirname, program), args, {
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
    env: { ...process.env, ...env }
  })
  children.add(child)
  const ended = new Promise<void>(resolve => child.once('exit', () => resolve()))
  return new Promise((resolve, reject) => {
    child.once('message', url => resolve({ child, url: url as string, ended }))
    // Sending a message to a process that has just been killed also emits an error. The promise has settled by then.
    child.on('error', reject)
    child.once('exit', (code, signal) => {
      children.delete(child)
      reject(new DemoError(`${program} exited with ${signal ?? `exit code ${code}`} before it was ready`))
    })
  })
}
