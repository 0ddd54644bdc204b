import { parseArgs } from 'node:util'

interface Bounds {
  readonly min: number
  readonly max: number
}

type Options = Readonly<Record<string, { type: 'string'; default?: string } | { type: 'boolean'; default: boolean }>>
type ValueOf<O> = O extends { type: 'boolean' } ? boolean : O extends { default: string } ? string : string | undefined

/** The options of a command. An unknown option prints the usage and exits with status 2. */
export function commandLine<const O extends Options>(
  options: O,
  usage: string,
  args = process.argv.slice(2)
): { [K in keyof O]: ValueOf<O[K]> } {
  try {
    return parseArgs({ options, args }).values as never
  } catch (error) {
    return refuse(`${(error as Error).message}\n${usage}`)
  }
}

/** A number within its bounds. Anything else stops the command and prints the bounds. */
export function numberOption(name: string, text: string, { min, max }: Bounds, usage: string): number {
  const value = Number(text)
  if (text.trim() !== '' && value >= min && value <= max) return value
  return refuse(`Expected --${name} from ${min} to ${max}, got '${text}'.\n${usage}`)
}

export function integerOption(name: string, text: string, bounds: Bounds, usage: string): number {
  const value = numberOption(name, text, bounds, usage)
  return Number.isInteger(value) ? value : refuse(`Expected --${name} to be a whole number, got '${text}'.\n${usage}`)
}

/** The names of a list like `get,many`. All are known, and all are meant if the option is missing. */
export function namesOption<N extends string>(
  name: string,
  text: string | undefined,
  known: readonly N[],
  usage: string
): readonly N[] {
  const names = text?.split(',') ?? known
  const unknownName = names.find(each => !known.some(other => other === each))
  if (unknownName !== undefined) return refuse(`Unknown name '${unknownName}' in --${name}.\n${usage}`)
  return known.filter(each => names.includes(each))
}

/** A signal stops the command by `process.exit`. So its exit handlers run, which stop the processes that it has started. */
export function exitOnSignals(): void {
  for (const [signal, code] of [
    ['SIGINT', 130],
    ['SIGTERM', 143],
    ['SIGHUP', 129]
  ] as const)
    process.once(signal, () => process.exit(code))
}

export function refuse(message: string): never {
  process.stderr.write(`${message}\n`)
  process.exit(2)
}
