/**
 * The tables of the reference pages, made from the doc comments of the code. So an editor and the reference say the
 * same, and no option, error or metric can be missing. `api/` makes the pages of the API reference.
 */
import { readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { ERROR_CODES } from '../../lib/base/errors.ts'
import { COMMANDS } from '../../lib/integrations/redis/commands.ts'
import { METRICS } from '../../lib/integrations/shared/metrics.ts'

const LIB = resolve(import.meta.dirname, '../../lib')

/** A page names its tables in markers: `<!-- table: options of a cache -->` … `<!-- end -->`. */
const TABLES: Readonly<Record<string, () => string[]>> = {
  'options of a mesh': () => optionRows('api/mesh-options.ts', 'MESH_OPTIONS'),
  'options of a cache': () => optionRows('api/cache-options.ts', 'CACHE_OPTIONS'),
  'options of a counter': () => optionRows('api/cache-options.ts', 'COUNTER_OPTIONS'),
  'options of breaker': () => optionRows('api/cache-options.ts', 'BREAKER_OPTIONS'),
  'options of keyFilter': () => optionRows('api/cache-options.ts', 'KEY_FILTER_OPTIONS'),
  'options of writeBehind': () => optionRows('api/cache-options.ts', 'WRITE_BEHIND_OPTIONS'),
  'commands of apply': () => memberRows('api/commands.ts', 'interface CommandReplies', 'Command'),
  errors: errorRows,
  'commands of the Redis server': commandRows,
  'metrics that matter': firstMetricRows,
  'other metrics for Prometheus': otherMetricRows,
  'gauges of stats': () => memberRows('base/observe/stats.ts', 'interface Gauges', 'Metric'),
  'calls in stats': () => memberRows('base/observe/stats.ts', 'interface CallTotals', 'Metric'),
  'counters of stats': () => memberRows('base/observe/stats.ts', 'class Stats', 'Metric')
}

/** The page with all its tables as the code has them. */
export function withTables(page: string): string {
  return page.replace(/<!-- table: (.+?) -->[\s\S]*?<!-- end -->/g, (_, name: string) => {
    const rows = TABLES[name]
    if (rows === undefined) throw new Error(`There is no table '${name}'. Known are ${Object.keys(TABLES).join(', ')}.`)
    return `<!-- table: ${name} -->\n\n${rows().join('\n')}\n\n<!-- end -->`
  })
}

function optionRows(file: string, table: string): string[] {
  const rows = documented(bodyOf(file, `const ${table} = {`)).map(({ name, doc }) => {
    const fallback = /(?:^| )Default (.+?)\.(?= |$)/.exec(doc)?.[1] ?? (doc.includes('Required.') ? 'required' : '')
    const text = doc.replace(/ ?(?:Default .+?|Required)\.(?= |$)/, '').trim()
    return `| \`${name}\` | ${fallback.replace(/('[^']*'|^[\d.]+$|^true$|^false$)/g, '`$1`')} | ${text} |`
  })
  return ['| Option | Default | Meaning |', '|---|---|---|', ...rows]
}

function memberRows(file: string, opening: string, title: string): string[] {
  const rows = documented(bodyOf(file, opening))
    .filter(({ doc }) => !doc.includes('@internal'))
    .map(({ name, doc }) => `| \`${name}\` | ${doc} |`)
  return [`| ${title} | Meaning |`, '|---|---|', ...rows]
}

function firstMetricRows(): string[] {
  const rows = METRICS.flatMap(({ name, help, todo }) =>
    todo === undefined ? [] : `| \`${name}\` | ${help} | ${todo} |`
  )
  return ['| Metric | Meaning | If it moves |', '|---|---|---|', ...rows]
}

function otherMetricRows(): string[] {
  const rows = METRICS.filter(({ todo }) => todo === undefined).map(
    ({ name, type, help }) => `| \`${name}\` | ${type} | ${help} |`
  )
  return ['| Metric | Type | Meaning |', '|---|---|---|', ...rows]
}

function errorRows(): string[] {
  const rows = Object.entries(ERROR_CODES).map(
    ([code, { when, retryable, todo }]) => `| \`${code}\` | ${when} | ${retryable ? 'yes' : 'no'} | ${todo} |`
  )
  return ['| Code | When | Retryable | What to do |', '|---|---|---|---|', ...rows]
}

function commandRows(): string[] {
  const rows = [...COMMANDS].map(([name, { syntax }]) => `| \`${name}\` | ${syntax.replaceAll('|', '\\|')} |`)
  return ['| Command | Arguments |', '|---|---|', ...rows]
}

/** The lines between the one that contains `opening` and the next line that is only a closing brace. */
function bodyOf(file: string, opening: string): string {
  const source = readFileSync(join(LIB, file), 'utf8')
  const body = new RegExp(`^(?:export )?${RegExp.escape(opening)}(?!\\w)[^\\n]*\\n([\\s\\S]*?)^\\}`, 'm')
  const found = body.exec(source)?.[1]
  if (found === undefined) throw new Error(`There is no '${opening}' in ${file}.`)
  return found
}

/** Members with a doc comment. The comment becomes one line of Markdown. */
function documented(body: string): { readonly name: string; readonly doc: string }[] {
  const members = body.matchAll(/^ {2}\/\*\*((?:(?!\*\/)[\s\S])*)\*\/\n {2}(?:readonly )?(\w+)/gm)
  return [...members].map(([, comment = '', name = '']) => ({ name, doc: lineOf(comment) }))
}

function lineOf(comment: string): string {
  const text = comment.replace(/\s*\n\s*\*? ?(?=- )/g, '<br>').replace(/\s*\n\s*\* ?/g, ' ')
  return text.replace(/\s+/g, ' ').trim().replaceAll('|', '\\|')
}
