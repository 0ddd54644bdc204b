/** Reads the command line: which command, with which arguments and options. Each mistake gets one line of advice. */
import { parseArgs } from 'node:util'
import { durationMs } from './arguments.ts'
import { type Call, WrongUsage } from './call.ts'
import { COMMANDS, type Command } from './commands.ts'
import { helpOf, helpOfAll, usageOf } from './help.ts'
import { OPTIONS, type OptionName, type Options } from './options.ts'

const TIMEOUT_MS = 5_000
const TIMEOUT_MS_MAX = 3_600_000

export type Invocation =
  | { readonly kind: 'version' }
  | { readonly kind: 'help'; readonly text: string }
  | {
      readonly kind: 'command'
      readonly command: Command
      readonly args: readonly string[]
      readonly options: Options
      readonly timeoutMs: Call['timeoutMs']
    }

export function invocationOf(argv: readonly string[]): Invocation {
  const { values: options, positionals, tokens } = parse(argv)
  const [name, ...args] = positionals
  if (options.version) return { kind: 'version' }
  if (name === undefined) {
    if (options.help) return { kind: 'help', text: helpOfAll() }
    throw new WrongUsage(`Expected a command: ${Object.keys(COMMANDS).join(', ')}. ${seeHelp()}`)
  }
  const command = Object.hasOwn(COMMANDS, name) ? COMMANDS[name] : undefined
  if (command === undefined) {
    throw new WrongUsage(`There is no command '${name}'. There are: ${Object.keys(COMMANDS).join(', ')}. ${seeHelp()}`)
  }
  if (options.help) return { kind: 'help', text: helpOf(name) }
  const given = tokens.flatMap(token => (token.kind === 'option' ? [token.name as OptionName] : []))
  checkOptions(name, command, given)
  checkArguments(name, command, args)
  checkNotEmpty(command, args, options)
  const { timeout } = options
  const timeoutMs = timeout === undefined ? TIMEOUT_MS : durationMs('timeout', timeout, TIMEOUT_MS_MAX)
  return { kind: 'command', command, args, options, timeoutMs }
}

function parse(argv: readonly string[]) {
  if (argv.some(arg => /^--secret(=|$)/.test(arg))) {
    throw new WrongUsage(
      'All users of this machine can see its command lines, so the secret does not belong there. Set CACHEMESH_SECRET, or add --secret-file <path>.'
    )
  }
  try {
    return parseArgs({ args: [...argv], options: OPTIONS, allowPositionals: true, tokens: true })
  } catch (error) {
    // The first sentence names the mistake. The others are about arguments that begin with a dash.
    const [mistake] = (error as Error).message.split(/\.\s/, 1)
    const mayBeArgument = /^Unknown option '-[^-]/.test(mistake ?? '')
    const advice = mayBeArgument
      ? ' If it is a key or a value, write the options first, then --, and then the rest.'
      : ''
    throw new WrongUsage(`${mistake}.${advice} ${seeHelp()}`)
  }
}

function checkOptions(name: string, { options }: Command, given: readonly OptionName[]): void {
  const unknown = given.find(option => !options.includes(option))
  if (unknown !== undefined) throw new WrongUsage(`The command ${name} takes no --${unknown}. ${seeHelp(name)}`)
  // Node would keep the last value, and silently drop the others.
  const repeated = given.find((option, place) => OPTIONS[option].type === 'string' && given.indexOf(option) < place)
  if (repeated !== undefined)
    throw new WrongUsage(
      `Expected --${repeated} once, got it several times. Separate the items of a list with commas. ${seeHelp(name)}`
    )
}

function checkArguments(name: string, command: Command, args: readonly string[]): void {
  const { fewest, most, qualifier } = arityOf(command)
  if (args.length >= fewest && args.length <= most) return
  const expected = command.arguments.length
  const count = `${qualifier}${expected} ${expected === 1 ? 'argument' : 'arguments'}`
  throw new WrongUsage(
    `Expected ${count} in cachemesh ${usageOf(name, command)}, got ${args.length}. Write for example: ${command.examples[0]}`
  )
}

function arityOf({ arguments: names }: Command): { fewest: number; most: number; qualifier: string } {
  const last = names.at(-1) ?? ''
  if (last.includes('…')) return { fewest: names.length, most: Number.POSITIVE_INFINITY, qualifier: 'at least ' }
  if (last.startsWith('[')) return { fewest: names.length - 1, most: names.length, qualifier: 'at most ' }
  return { fewest: names.length, most: names.length, qualifier: '' }
}

/** The mesh would reject an empty string too, but its error message is written for programmers, not for shell users. */
function checkNotEmpty({ arguments: names }: Command, args: readonly string[], options: Options): void {
  const emptyArguments = args.flatMap((text, place) => (text === '' ? [names[place] ?? names.at(-1)] : []))
  const emptyOptions = Object.entries(options).flatMap(([option, text]) => (text === '' ? [`--${option}`] : []))
  const [empty] = [...emptyArguments, ...emptyOptions]
  if (empty === undefined) return
  throw new WrongUsage(
    `Expected a value for ${empty}, got an empty string. If it is a variable of the shell, check that it is set.`
  )
}

function seeHelp(name = ''): string {
  return `See cachemesh ${name === '' ? '' : `${name} `}--help.`
}
