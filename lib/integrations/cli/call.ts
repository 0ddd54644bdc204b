/**
 * The input and the output of a command. Commands neither print nor terminate the process: `terminal.ts` renders their
 * answers for a terminal, a pipe or as JSON, and `main.ts` maps their failures to exit codes.
 */
import type { OptionName, Options } from './options.ts'

export interface Line {
  readonly text: string
  readonly style?: 'bold' | 'yellow' | undefined
}

export interface Answer {
  /** The answer for people. */
  readonly lines: readonly Line[]
  /** The answer for programs. Its shape is stable, and documented in the help of the command. */
  readonly json: unknown
  /** True if this answer takes the place of the one before, on a terminal. */
  readonly isUpdate?: boolean
}

/** What the user has configured. */
export interface Settings {
  readonly options: Options
  readonly env: NodeJS.ProcessEnv
  /** The name of an option in error messages, if it does not come from the command line. */
  readonly nameOf?: (option: OptionName) => string
}

export function flagOf(option: OptionName): string {
  return `--${option}`
}

export interface Call extends Settings {
  readonly timeoutMs: number
  show(answer: Answer): void
  /** Waits until stdout has drained. Resolves to false once it is closed, so that a command can stop printing. */
  waitForDrain(): Promise<boolean>
}

/** The command line is wrong. The message says what to write instead. */
export class WrongUsage extends Error {}

/** The mesh cannot carry out the command, or has no such value. The message explains what to do. */
export class Refused extends Error {}

/** The answer of a command that has nothing but text. */
export function textLines(texts: readonly string[]): Line[] {
  return texts.map(text => ({ text }))
}
