/**
 * Compiles the code on every page against the built package, and runs each block as a program of its own. Each block
 * also gets what the pages take for granted: a database and a web framework.
 *
 * A block marked `no-run` is compiled and not run, for example because it needs other hosts.
 *
 * @module-tag long
 */
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { pagesOf } from '../../support/pages.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
// This is inside the project, so that `cachemesh` can be imported by its name.
const BLOCKS_DIR = join(ROOT, '.artifacts/pages')
/** The first start of an embedded PostgreSQL takes half a minute on a busy machine. */
const END_MS_MAX = 90_000
/** Most of a program's time is spent waiting for its mesh. */
const PROGRAMS_AT_ONCE = 4
const GETTING_STARTED = 'lib/docs/start/getting-started.md'
const DEPLOYMENT = 'lib/docs/operations/deploy.md'

const SURROUNDINGS = `
declare global {
  const db: { product(id: string, o?: { signal: AbortSignal }): Promise<{ id: string; name: string }> }
  const app: {
    get(path: string, handler: (req: { params: { id: string } }, res: { json(value: unknown): void }) => Promise<void>): void
    listen(port: number): import('node:http').Server
  }
}
export {}
`

/**
 * A minimal web framework. It calls its one route once. A proxy keeps one connection busy, until the server closes it.
 * A timer stays open, like the database pool of a real server, so the process does not exit by itself.
 */
const STANDINS = `
import { createServer } from 'node:http'
import { connect } from 'node:net'
globalThis.db = { product: async id => ({ id, name: 'Product ' + id }) }
globalThis.app = {
  get: (path, handler) => (globalThis.route = handler),
  listen: () => {
    setInterval(() => {}, 60_000)
    const server = createServer((request, response) => setTimeout(() => response.end(), 5))
    server.once('request', () => route({ params: { id: '42' } }, { json: value => console.log('served', JSON.stringify(value)) }))
    return server.listen(0, '127.0.0.1', () => {
      const proxy = connect(server.address().port, '127.0.0.1').on('error', () => {})
      // The next request has always begun, so the connection is never idle.
      const first = 'GET / HTTP/1.1\\r\\n'
      const rest = 'host: shop\\r\\n\\r\\n'
      proxy.on('data', () => proxy.write(rest + first)).write(first + rest + first)
    })
  }
}
`

/** The example of the README does not print its result. */
const README_END = `console.log(product.name) // Product 42\n`

interface Block {
  readonly page: string
  readonly line: number
  readonly code: string
  readonly runs: boolean
}

const blocks: Block[] = pagesOf(ROOT).flatMap(page => {
  const text = readFileSync(join(ROOT, page), 'utf8')
  return [...text.matchAll(/^```ts(.*)\n([\s\S]*?)^```/gm)].map(match => ({
    page,
    line: text.slice(0, match.index).split('\n').length,
    code: `${match[2]}${page === 'README.md' ? README_END : ''}`,
    runs: !(match[1] as string).includes('no-run')
  }))
})

const temporary = mkdtempSync(join(tmpdir(), 'cachemesh-pages-'))

beforeAll(() => {
  rmSync(BLOCKS_DIR, { recursive: true, force: true })
  mkdirSync(BLOCKS_DIR, { recursive: true })
  writeFileSync(join(BLOCKS_DIR, 'surroundings.d.ts'), SURROUNDINGS)
  writeFileSync(join(BLOCKS_DIR, 'standins.mjs'), STANDINS)
  blocks.forEach(({ code }, i) => {
    writeFileSync(join(BLOCKS_DIR, `block-${i}.ts`), withImports(code))
  })
  writeFileSync(
    join(BLOCKS_DIR, 'tsconfig.json'),
    JSON.stringify({
      extends: '../../tsconfig.json',
      compilerOptions: {
        rootDir: '.',
        outDir: 'out',
        noEmit: false,
        declaration: false,
        noUnusedLocals: false,
        // Inside the project, the name `cachemesh` means the sources.
        paths: {}
      },
      include: ['*.ts']
    })
  )
})

afterAll(() => {
  rmSync(temporary, { recursive: true, force: true })
})

/** Later blocks leave out an import that the first one shows. This adds it, so that each block is a whole program. */
function withImports(code: string): string {
  const names = ['createMesh', 'seeds', 'local'].filter(
    name => new RegExp(`\\b${name}\\(`).test(code) && !code.includes("from 'cachemesh'")
  )
  return names.length === 0 ? code : `import { ${names.join(', ')} } from 'cachemesh'\n${code}`
}

describe('the code on the pages', () => {
  it('contains at least three programs, the first of them in the README', () => {
    expect(blocks[0]?.page).toBe('README.md')
    expect(blocks.filter(block => block.runs).length).toBeGreaterThanOrEqual(3)
  })

  it('compiles under the strictest settings', () => {
    const run = (): string =>
      execFileSync(process.execPath, [join(ROOT, 'node_modules/typescript/bin/tsc'), '-p', BLOCKS_DIR], {
        encoding: 'utf8',
        stdio: 'pipe'
      })
    expect(run).not.toThrow()
  })

  it.for([
    { page: GETTING_STARTED, end: { code: null, signal: 'SIGTERM' } },
    { page: DEPLOYMENT, end: { code: 0, signal: null } }
  ])('serves a request and ends on SIGTERM behind a busy proxy and with an open timer, in $page', async server => {
    const program = start(blocks.findIndex(({ page, code }) => page === server.page && code.includes('app.listen')))
    const served = await program.line('served')
    expect(served).toBe('served {"id":"42","name":"Product 42"}')
    program.child.kill('SIGTERM')
    expect(await program.end()).toEqual(server.end)
  })

  it('runs to its end, and prints what its comments say', async () => {
    const queue = [...blocks.keys()].filter(i => blocks[i]?.runs)
    const work = async (): Promise<void> => {
      for (let i = queue.shift(); i !== undefined; i = queue.shift()) await runToItsEnd(i)
    }
    await Promise.all(Array.from({ length: PROGRAMS_AT_ONCE }, work))
  })
})

async function runToItsEnd(i: number): Promise<void> {
  const { page, line, code } = blocks[i] as Block
  const program = start(i)
  const end = await program.end()
  expect({ page, line, ...end, errors: program.errors() }).toEqual({ page, line, code: 0, signal: null, errors: '' })
  const comments = [...code.matchAll(/^console\.log\(.*\) \/\/ (.+)$/gm)].map(match => match[1] as string)
  const output = program.output().replaceAll(' ', '')
  for (const expected of comments) expect(output, `${page}:${line}`).toContain(expected.replaceAll(' ', ''))
}

function start(block: number) {
  // Members on one host find each other in the temporary directory. With one of its own, each program is alone.
  const env: NodeJS.ProcessEnv = {
    ...process.env,
    TMPDIR: mkdtempSync(join(temporary, 'program-')),
    NODE_NO_WARNINGS: '1'
  }
  for (const name of Object.keys(env)) if (/^(VITEST|JEST|NODE_TEST)/.test(name)) delete env[name]
  const child: ChildProcess = spawn(
    process.execPath,
    ['--import', join(BLOCKS_DIR, 'standins.mjs'), join(BLOCKS_DIR, `out/block-${block}.js`)],
    { env, stdio: ['ignore', 'pipe', 'pipe'] }
  )
  const killTimer = setTimeout(() => child.kill('SIGKILL'), END_MS_MAX)
  let out = ''
  let err = ''
  const listeners = new Set<() => void>()
  child.stdout?.on('data', chunk => {
    out += chunk
    for (const check of listeners) check()
  })
  child.stderr?.on('data', chunk => {
    err += chunk
  })
  const ended = once(child, 'exit').then(([code, signal]) => {
    clearTimeout(killTimer)
    return { code, signal }
  })
  return {
    child,
    output: () => out,
    errors: () => err,
    end: () => ended,
    line: (beginning: string) =>
      new Promise<string>((resolve, reject) => {
        const check = (): void => {
          const line = out.split('\n').find(text => text.startsWith(beginning))
          if (line !== undefined) resolve(line)
        }
        listeners.add(check)
        void ended.then(() => reject(new Error(`it exited without a line '${beginning}': ${err}`)))
        check()
      })
  }
}
