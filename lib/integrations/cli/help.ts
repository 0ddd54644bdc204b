/** The help texts. They are made from the tables of commands and options, so they cannot differ from them. */
import { COMMANDS, type Command } from './commands.ts'
import { MESH, OPTIONS, type OptionName } from './options.ts'

const COLUMNS_MAX = 100
const EXIT_CODES = 'Exit codes: 0 done; 1 the mesh does not answer, refuses, or has no such value; 2 wrong usage.'

export function helpOfAll(): string {
  const commands = Object.entries(COMMANDS).map(([name, command]) => [usageOf(name, command), command.summary] as const)
  return [
    'Usage: cachemesh <command> [options]',
    '',
    'Looks into a running mesh. It joins as a member without keys, and leaves again.',
    '',
    'Commands:',
    ...aligned(commands),
    '',
    'Options:',
    ...aligned([...MESH, 'help' as const, 'version' as const].map(rowOf)),
    '',
    EXIT_CODES,
    '',
    'cachemesh <command> --help shows its options and examples.'
  ].join('\n')
}

export function helpOf(name: string): string {
  const command = COMMANDS[name] as Command
  const { summary, details, options, json, examples } = command
  return [
    `Usage: cachemesh ${usageOf(name, command)} [options]`,
    '',
    ...wrapped(`${summary} ${details}`),
    '',
    'Options:',
    ...aligned([...options, 'help' as const].map(rowOf)),
    '',
    'Examples:',
    ...examples.map(example => `  ${example}`),
    ...(json === undefined ? [] : ['', ...wrapped(`With --json: ${json}`)]),
    '',
    EXIT_CODES
  ].join('\n')
}

export function usageOf(name: string, { arguments: names }: Command): string {
  return [name, ...names].join(' ')
}

function rowOf(name: OptionName): readonly [string, string] {
  const option: { readonly short?: string; readonly value?: string; readonly help: string } = OPTIONS[name]
  const short = option.short === undefined ? '' : `-${option.short}, `
  const value = option.value === undefined ? '' : ` ${option.value}`
  return [`${short}--${name}${value}`, option.help]
}

function aligned(rows: readonly (readonly [string, string])[]): string[] {
  const width = Math.max(...rows.map(([left]) => left.length))
  return rows.map(([left, right]) => `  ${left.padEnd(width)}  ${right}`)
}

/** Breaks a paragraph at blanks. */
function wrapped(text: string): string[] {
  const lines = ['']
  for (const word of text.split(' ')) {
    const line = `${lines.at(-1)} ${word}`.trimStart()
    if (line.length > COLUMNS_MAX) lines.push(word)
    else lines[lines.length - 1] = line
  }
  return lines
}
