/**
 * `demo`: a small shop in several processes, with a dashboard.
 *
 * The demo is an ordinary application that uses this package. It lives beside `lib`, and is imported only when this
 * command runs.
 */
import { wholeNumber } from './arguments.ts'
import { type Call, Refused } from './call.ts'

/** Relative to `dist/commonjs`, where the build puts the command. */
const PROGRAM = new URL('../demo/main.js', import.meta.url).href

export interface DemoOptions {
  /** The processes of the shop. */
  readonly members: number
  /** The port of the dashboard. If it is taken, the next free one is used. */
  readonly port: number
  /** Infinity: the demo runs until it is interrupted. */
  readonly seconds: number
  readonly hasLoad: boolean
  /** With a witness, only one side of a split serves. */
  readonly hasWitness: boolean
}

interface Demo {
  runDemo(options: DemoOptions): Promise<void>
  /** The class of errors that the user can fix. */
  readonly DemoError: typeof Error
}

export async function demo({ options }: Call): Promise<void> {
  const { members = '5', port = '4100', seconds } = options
  const checked: DemoOptions = {
    members: wholeNumber('--members', members, 2, 9),
    port: wholeNumber('--port', port, 0, 65_535),
    seconds: seconds === undefined ? Number.POSITIVE_INFINITY : wholeNumber('--seconds', seconds, 1, 86_400),
    hasLoad: !options['no-load'],
    hasWitness: options['with-witness'] === true
  }
  const { runDemo, DemoError }: Demo = await import(PROGRAM)
  await runDemo(checked).catch(error => {
    throw error instanceof DemoError ? new Refused(error.message, { cause: error }) : error
  })
}
