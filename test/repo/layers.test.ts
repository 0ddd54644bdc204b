/**
 * Checks the rules for the files in `lib`: the direction of imports, access to the outside world, and comments. A rule
 * without a test is soon forgotten.
 */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { basename, dirname, join, relative, resolve } from 'node:path'
import { describe, expect, it } from 'vitest'

const ROOT = resolve(import.meta.dirname, '../..')
const LIB = join(ROOT, 'lib')

/** From top to bottom. A file imports only from lower levels and from its own folder, types included. */
const LEVELS = [
  'integrations',
  'index.ts',
  'testing.ts',
  'data-thread.ts',
  'create.ts',
  'sim',
  'features',
  'member',
  'api',
  ...['client', 'primary', 'loading', 'origin-limit', 'near-cache'].map(name => `cache/${name}`),
  'replication',
  ...['topology', 'membership', 'witness', 'workload', 'discovery', 'rpc', 'placement'].map(name => `cluster/${name}`),
  'store',
  'adapters',
  ...['codec', 'observe', 'ports'].map(name => `base/${name}`),
  'base'
]
const ROOT_FILES = ['create.ts', 'data-thread.ts', 'index.ts', 'testing.ts']
/** Its member runs in a thread, which gets no signals. It shares the one listener that a process has for them. */
const REGISTER = 'integrations/register/register.ts'
/** They connect the core with Node. */
const WITH_ADAPTERS = ['create.ts', 'data-thread.ts', 'testing.ts', REGISTER]
/** None of these folders imports another one. The core lies below them, so it imports none of them. */
const FEATURES = readdirSync(join(LIB, 'features')).filter(name => !name.endsWith('.ts'))
const ENTRIES = [
  ...['index', 'testing', 'data-thread'],
  ...['dashboard/dashboard', 'cli/main', 'health', 'opentelemetry', 'prometheus'].map(name => `integrations/${name}`),
  'integrations/redis/scripts/program',
  ...['register', 'member-program'].map(name => `integrations/register/${name}`),
  ...[
    'drizzle',
    'keyv',
    'lock',
    'memcached',
    'nest',
    'next',
    'postgres',
    'rate-limit',
    'redis',
    'session',
    'socket.io',
    'unstorage'
  ].map(name => `integrations/${name}`)
].map(name => `${name}.ts`)

/** Only adapters may access the outside world in these ways. */
const OUTSIDE_ACCESS = [
  /\bfrom '(node:|libp2p|@libp2p\/|@multiformats\/)/,
  /\bimport\('(node:|libp2p|@libp2p\/)/,
  /\bDate\.now\b|\bnew Date\(\)/,
  /\bperformance\.now\b/,
  /\b(setTimeout|setInterval|setImmediate)\s*\(/,
  /\bAbortSignal\.timeout\b/,
  /\bMath\.random\b/,
  /\bcrypto\.(randomUUID|getRandomValues|subtle)\b/,
  /\bprocess\.(env|on|emitWarning|hrtime)\b/
]

/** A function that is assigned to a field of another object. */
const SETS_HOOK = /^\s*(this\.#deps\.)?(?!this\b)\w+(\.\w+)+ = (async )?(\w+|\(.*\)) =>/

const files = sourceFiles(LIB)
const imports = new Map(files.map(file => [file, readImportsOf(file)]))

describe('the source code', () => {
  it('each file imports only from its own folder and from lower levels', () => {
    const wrong = files.flatMap(file =>
      importsOf(file)
        .filter(to => !mayImport(file, to))
        .map(to => `${file} imports ${to}`)
    )
    expect(wrong).toEqual([])
  })

  it('no file imports itself through other files', () => {
    expect(files.map(file => circleFrom(file)).filter(circle => circle !== undefined)).toEqual([])
  })

  it('only files outside of the folders import adapters, and only testing.ts imports the simulator', () => {
    const wrong = files.flatMap(file =>
      importsOf(file)
        .filter(
          to =>
            (to.startsWith('adapters/') && !file.startsWith('adapters/') && !WITH_ADAPTERS.includes(file)) ||
            (to.startsWith('sim/') && !file.startsWith('sim/') && file !== 'testing.ts')
        )
        .map(to => `${file} imports ${to}`)
    )
    expect(wrong).toEqual([])
  })

  it('only adapters use the clock, random numbers and the machine', () => {
    const wrong = files
      .filter(file => !/^(adapters|integrations)\//.test(file))
      .flatMap(file =>
        codeLines(file).flatMap(({ text, line }) =>
          OUTSIDE_ACCESS.filter(rule => rule.test(text)).map(rule => `${file}:${line} ${rule.source}`)
        )
      )
    expect(wrong).toEqual([])
  })

  it('every file except the entries is imported by another one', () => {
    const used = new Set(files.flatMap(importsOf))
    // The compiler finds the types of another package without an import.
    const modules = files.filter(file => !file.endsWith('.d.ts'))
    expect(modules.filter(file => !used.has(file) && !ENTRIES.includes(file))).toEqual([])
  })

  it('integrations use only what applications may use', () => {
    const wrong = files
      .filter(file => file.startsWith('integrations/'))
      .flatMap(file => importsOf(file).map(to => [file, to] as const))
      .filter(([, to]) => to !== 'index.ts' && !to.startsWith('integrations/'))
      .filter(([file, to]) => file !== REGISTER || to !== 'adapters/process-end.ts')
    expect(wrong).toEqual([])
  })

  it('all files are in folders, except the entries and their programs', () => {
    expect(files.filter(file => !file.includes('/'))).toEqual(ROOT_FILES)
  })

  it('no feature imports another one', () => {
    const featureOf = (file: string): string | undefined => FEATURES.find(name => file.startsWith(`features/${name}/`))
    const wrong = files.flatMap(file =>
      importsOf(file)
        .filter(to => featureOf(file) !== undefined && featureOf(to) !== undefined && featureOf(to) !== featureOf(file))
        .map(to => `${file} imports ${to}`)
    )
    expect(wrong).toEqual([])
  })

  it('features put no function into a module of the core, and use its extension points instead', () => {
    const wrong = files
      .filter(file => file.startsWith('features/'))
      .flatMap(file => codeLines(file).flatMap(({ text, line }) => (SETS_HOOK.test(text) ? [`${file}:${line}`] : [])))
    expect(wrong).toEqual([])
  })

  it('only the table of region modes compares with the modes that send or fetch values', () => {
    const compares = (file: string) =>
      codeLines(file).some(({ text }) => /(regions|mode)\b.*== '(copy|fetch)'/.test(text))
    expect(files.filter(compares)).toEqual(['store/region-mode.ts'])
  })

  it('no file exports a variable, because the tests would not see its changes (`vitest.config.ts`)', () => {
    expect(files.filter(file => /^export (let|var) /m.test(readFileSync(join(LIB, file), 'utf8')))).toEqual([])
  })

  it('every file has a doc comment', () => {
    expect(files.filter(file => !/^(import .*\n|\n)*\/\*\*/m.test(readFileSync(join(LIB, file), 'utf8')))).toEqual([])
  })

  it('comments mention only names that exist', () => {
    const sources = files.map(file => readFileSync(join(LIB, file), 'utf8'))
    const known = new Set([
      'toJSON',
      'maxAge',
      ...files.map(file => basename(file)),
      ...sources.flatMap(source => wordsOf(withoutComments(source)))
    ])
    const wrong = sources.flatMap((source, i) =>
      namesInComments(source).flatMap(name => (known.has(name) ? [] : [`${files[i]}: ${name}`]))
    )
    expect(wrong).toEqual([])
  })

  it('each feature has a folder of tests', () => {
    expect(readdirSync(join(ROOT, 'test/features'))).toEqual(FEATURES)
  })

  it('the root folder has only known files and folders', () => {
    const folders = ['lib', 'test', 'demo']
    const setup = ['package.json', 'package-lock.json', 'tsconfig.json']
    const pages = ['README.md', 'CHANGELOG.md', 'CONTRIBUTING.md', 'LICENSE']
    // Only what belongs to the project counts, and not what somebody keeps in a checkout.
    const tracked = execFileSync('git', ['ls-tree', '--name-only', 'HEAD'], { cwd: ROOT, encoding: 'utf8' }).split('\n')
    const known = ['', ...folders, ...setup, ...pages]
    expect(tracked.filter(name => !name.startsWith('.') && !known.includes(name))).toEqual([])
  })
})

describe('the rules', () => {
  it('refuse an import from a higher level', () => {
    expect(mayImport('store/store.ts', 'cluster/rpc/client.ts')).toBe(false)
    expect(mayImport('cluster/rpc/client.ts', 'store/store.ts')).toBe(true)
    expect(mayImport('cluster/rpc/client.ts', 'cluster/membership/view.ts')).toBe(false)
    expect(mayImport('base/errors.ts', 'base/ports/clock.ts')).toBe(false)
  })

  it('refuse a core that knows a feature, by an import or by a hook', () => {
    expect(mayImport('member/build-member.ts', 'features/topics/topics.ts')).toBe(false)
    expect(SETS_HOOK.test('    store.hooks.forgotten = partition => {')).toBe(true)
    expect(SETS_HOOK.test('    this.#cancel = () => {}')).toBe(false)
  })

  it('refuse the clock in code, but not in a comment', () => {
    expect(OUTSIDE_ACCESS.some(rule => rule.test('const now = Date.now()'))).toBe(true)
    expect(withoutComments('const a = 1 // Date.now()\n/* Date.now() */').includes('Date.now')).toBe(false)
  })
})

function sourceFiles(dir: string): string[] {
  return readdirSync(dir, { withFileTypes: true }).flatMap(entry => {
    const path = join(dir, entry.name)
    if (entry.isDirectory()) return sourceFiles(path)
    return entry.name.endsWith('.ts') ? [relative(LIB, path)] : []
  })
}

/** The files of lib that a file of lib imports, by any form of import. */
function importsOf(file: string): readonly string[] {
  return imports.get(file) ?? []
}

function readImportsOf(file: string): string[] {
  const text = withoutComments(readFileSync(join(LIB, file), 'utf8'))
  const specifiers = [...text.matchAll(/(?:from|import\(|import)\s*'(\.{1,2}\/[^']+)'/g)].map(
    match => match[1] as string
  )
  return specifiers.map(specifier => relative(LIB, resolve(LIB, dirname(file), specifier)))
}

function levelOf(file: string): number {
  return LEVELS.findIndex(level => file === level || file.startsWith(`${level}/`))
}

function mayImport(from: string, to: string): boolean {
  const fromLevel = levelOf(from)
  const toLevel = levelOf(to)
  if (fromLevel === -1 || toLevel === -1) return false
  return fromLevel < toLevel || (fromLevel === toLevel && from.includes('/'))
}

function circleFrom(file: string): string | undefined {
  const seen = new Set<string>()
  const open = [...importsOf(file)]
  while (open.length > 0) {
    const next = open.pop() as string
    if (next === file) return `${file} imports itself through others`
    if (seen.has(next)) continue
    seen.add(next)
    open.push(...importsOf(next))
  }
  return undefined
}

function wordsOf(code: string): string[] {
  return code.match(/[\w$]+/g) ?? []
}

/** Names in backticks that can only be names of this code: `twoWords`, `A_CONSTANT`, `a-file.ts`. */
function namesInComments(source: string): string[] {
  const comments = source.match(/\/\*[\s\S]*?\*\/|(?:^|\s)\/\/.*$/gm) ?? []
  return comments.flatMap(comment =>
    [...comment.matchAll(/`([a-z]+[A-Z]\w*|[A-Z]+_[A-Z_]+|[\w-]+\.ts)`/g)].map(match => match[1] as string)
  )
}

function codeLines(file: string): { text: string; line: number }[] {
  return withoutComments(readFileSync(join(LIB, file), 'utf8'))
    .split('\n')
    .map((text, i) => ({ text, line: i + 1 }))
}

/** Replaces comments with blanks, so that the line numbers stay the same. */
function withoutComments(text: string): string {
  return text.replace(/\/\*[\s\S]*?\*\//g, comment => comment.replace(/[^\n]/g, ' ')).replace(/(^|\s)\/\/.*$/gm, '$1')
}
