/**
 * The program `cachemesh`. It shows people and scripts what a running mesh does. `cachemesh.mjs` starts it.
 *
 * Only this file terminates the process. Each failure that a user can cause is one line on stderr and an exit code. Any
 * other one is a bug, and keeps its stack.
 */
import { createRequire } from 'node:module'
import { type ErrorCode, isMeshError } from '../../index.ts'
import { Refused, WrongUsage } from './call.ts'
import { invocationOf } from './command-line.ts'
import { harmless, Terminal } from './terminal.ts'

const EXIT_CODES = { done: 0, refused: 1, wrongUsage: 2 } as const

/** Errors of the mesh that are caused by the command line, and so count as wrong usage. */
const MISTAKES: ReadonlySet<ErrorCode> = new Set([
  'ERR_MESH_OPTION',
  'ERR_MESH_KEY',
  'ERR_MESH_VALUE',
  'ERR_MESH_VALUE_TOO_LARGE',
  'ERR_MESH_SECRET',
  'ERR_MESH_LISTEN'
])

// An error on stdout must not terminate the process, because a member has to hand its values over and leave first.
let outputError: NodeJS.ErrnoException | undefined
process.stdout.on('error', error => {
  outputError ??= error
})

// The package is CommonJS, which has no `await` outside of functions.
run(process.argv.slice(2)).then(() => end(EXIT_CODES.done), fail)

async function run(argv: readonly string[]): Promise<void> {
  const invocation = invocationOf(argv)
  if (invocation.kind === 'version') return print(versionOfPackage())
  if (invocation.kind === 'help') return print(invocation.text)
  const { command, args, options, timeoutMs } = invocation
  const terminal = new Terminal({ isJson: options.json === true })
  await command.run(
    { options, timeoutMs, env: process.env, waitForDrain, show: answer => terminal.show(answer) },
    ...args
  )
}

async function waitForDrain(): Promise<boolean> {
  if (process.stdout.writableNeedDrain) await new Promise(resolve => process.stdout.write('', resolve))
  return outputError === undefined
}

function fail(error: unknown): void {
  const exitCode = exitCodeOf(error)
  if (exitCode === undefined) throw error
  // The message may quote arguments with line breaks, but must stay on one line.
  const message = (error as Error).message.replaceAll('\n', ' ')
  process.stderr.write(`cachemesh: ${harmless(message)}\n`)
  end(exitCode)
}

/** Undefined for a bug. */
function exitCodeOf(error: unknown): number | undefined {
  if (error instanceof WrongUsage) return EXIT_CODES.wrongUsage
  if (error instanceof Refused) return EXIT_CODES.refused
  if (!isMeshError(error)) return undefined
  return MISTAKES.has(error.code) ? EXIT_CODES.wrongUsage : EXIT_CODES.refused
}

/** Exits explicitly, because a pending dial would keep the process alive. The empty write flushes the output first. */
function end(exitCode: number): void {
  process.stdout.write('', error => {
    const failure: NodeJS.ErrnoException | null | undefined = outputError ?? error
    // EPIPE is no failure: a reader like `head` closes the pipe when it has seen enough.
    if (!failure || failure.code === 'EPIPE' || exitCode !== EXIT_CODES.done) process.exit(exitCode)
    process.stderr.write(`cachemesh: The answer cannot be written (${failure.message}). Send it to another place.\n`)
    process.exit(EXIT_CODES.refused)
  })
}

function print(text: string): void {
  process.stdout.write(`${text}\n`)
}

function versionOfPackage(): string {
  return createRequire(import.meta.url)('cachemesh/package.json').version
}
