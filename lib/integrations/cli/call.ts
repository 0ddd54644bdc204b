/**
 * The input and the output of a command. Commands neither print nor terminate the process. So one place decides how an
 * answer looks on a terminal, in a pipe and as JSON, and another one which exit code a failure has.
 */
import type { OptionName, Options } from './options.ts'

export interface Line {
  readonly text: string
  readonly style?: 'bold' | 'yellow' | undefined
}

export interface Answer {
  /** The answer for people. */
  readonly lines: readonly Line[]
  /** The answer for programs. Its shape is documented in the help of the command, and stays. */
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
  /** Waits for a slow reader. False once the output is closed. A command that only prints exits then. */
  isRead(): Promise<boolean>
}

/** The command line is wrong. The message says what to write instead. */
export class WrongUsage extends Error {}

/** The mesh cannot do what was asked, or has no such value. The message says what to do. */
export class Refused extends Error {}

/** The answer of a command that has nothing but text. */
export function textLines(texts: readonly string[]): Line[] {
  return texts.map(text => ({ text }))
}
