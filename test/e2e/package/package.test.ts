/**
 * The package as users install it: its contents, `import` and `require`, and its types.
 *
 * @module-tag long
 */
import { existsSync, mkdirSync, readdirSync, readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join, resolve } from 'node:path'
import { publint } from 'publint'
import { formatMessage } from 'publint/utils'
import { rolldown } from 'rolldown'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { pagesOf } from '../../support/pages.ts'
import { Consumer, run } from './packed.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const consumer = new Consumer()
const require = createRequire(import.meta.url)

/** The package includes its documentation. It had 11 MB in 1,423 files once. */
const UNPACKED_BYTES_MAX = 4_700_000
const FILES_MAX = 270

/** The entries for these packages import them. */
const PEERS = ['@nestjs/cache-manager', '@nestjs/common', '@opentelemetry/api', 'socket.io-adapter']

const NODE = { name: 'Node', program: process.execPath }
/** CI names these programs in the environment. */
const BUN = { name: 'Bun', program: process.env.BUN }
const DENO = { name: 'Deno', program: process.env.DENO, args: ['run', '--allow-all'] }

beforeAll(() => consumer.install())

afterAll(() => consumer.end())

describe.each([NODE, BUN].filter(isThere))('the installed package, on $name', ({ name, program }) => {
  it('can be imported, and works alone, with sockets and in the simulator', async () => {
    const version = await versionOf(program)
    const dir = join(consumer.dir, `members ${name}`)
    mkdirSync(dir)
    const ran = await run(program, ['use.mjs', dir], { cwd: consumer.dir })
    console.log(`imported on ${version}`)
    expect(ran.output.trim()).toBe(
      JSON.stringify({ value: 'loaded lamp', wrong: true, members: [1, 2], at: 0, views: [3, 3, 3] })
    )
    expect(ran.code).toBe(0)
  })

  it.skipIf(name === BUN.name).for(['--import', '--require'])(
    'sets REDIS_URL with %s cachemesh/register',
    async flag => {
      const env = { CACHEMESH_NAME: 'registered', TMPDIR: consumer.dir }
      const ran = await run(program, [flag, 'cachemesh/register', 'ping.mjs'], { cwd: consumer.dir, env })
      expect(ran).toEqual({ code: 0, output: '+OK\r\n+PONG\r\n' })
    }
  )

  it('can be required, and then is the same module as the imported one', async () => {
    const version = await versionOf(program)
    const ran = await run(program, ['require.cjs'], { cwd: consumer.dir })
    console.log(`required on ${version}: ${ran.output.trim()}`)
    expect(ran.code).toBe(0)
    expect(ran.output).toContain(JSON.stringify({ value: 'loaded lamp', same: true, testing: 'function' }))
    expect(ran.output).not.toMatch(/warning/i)
  })

  it.for(['import', 'require'])('runs Lua with %s, and starts the interpreter at the first script', async how => {
    const ran = await run(program, ['lua.mjs', how], { cwd: consumer.dir })
    expect(ran).toEqual({ code: 0, output: `${JSON.stringify({ reply: '+LAMP 0.50', threads: [0, 1] })}\n` })
  })
})

it.for([BUN, DENO])(
  'a process of $name and one of Node form one mesh, and each reads the values of the other',
  async (runtime, { skip }) => {
    if (!isThere(runtime)) return skip(`the variable ${runtime.name.toUpperCase()} does not name its program`)
    const dir = join(consumer.dir, `meeting with ${runtime.name}`)
    mkdirSync(dir)
    const meet = ({ program, args = [] }: Runtime, own: string, other: string) =>
      run(program, [...args, 'meet.mjs', dir, own, other], { cwd: consumer.dir })
    const ran = await Promise.all([meet(NODE, 'here', 'there'), meet(runtime, 'there', 'here')])
    console.log(`met ${await versionOf(runtime.program)}`)
    expect(ran).toEqual([
      { code: 0, output: 'here has read all values of there\n' },
      { code: 0, output: 'there has read all values of here\n' }
    ])
  }
)

it('can be required where `require` cannot load ES modules, as in Jest', async () => {
  const ran = await run(process.execPath, ['--no-experimental-require-module', 'require.cjs'], { cwd: consumer.dir })
  expect(ran).toEqual({
    code: 0,
    output: `${JSON.stringify({ value: 'loaded lamp', same: true, testing: 'function' })}\n`
  })
})

it('encodes values without the extensions that the application registers with its own msgpackr', async () => {
  consumer.link('msgpackr')
  const ran = await run(process.execPath, ['extensions.cjs'], { cwd: consumer.dir })
  expect(ran).toEqual({ code: 0, output: '{ at: 1970-01-01T00:00:00.005Z }\n' })
})

it('stores a real Date if it was loaded under a fake one', async () => {
  const ran = await run(process.execPath, ['fake-date.cjs'], { cwd: consumer.dir })
  expect(ran).toEqual({ code: 0, output: '{ at: 1970-01-01T00:00:00.005Z }\n' })
})

it('works in a Node without Temporal', async () => {
  const ran = await run(process.execPath, ['--no-harmony-temporal', 'no-temporal.mjs'], { cwd: consumer.dir })
  expect(ran).toEqual({ code: 0, output: 'undefined Set(1) { 1970-01-01T00:00:00.005Z } ERR_MESH_VALUE\n' })
})

describe('an application with a thread for its keys', () => {
  it('runs as it is, and in a bundle it learns what to do', async () => {
    const plain = await run(process.execPath, ['threaded.mjs'], { cwd: consumer.dir })
    expect(plain).toEqual({ code: 0, output: 'left\n' })
    const bundle = await rolldown({ cwd: consumer.dir, input: 'threaded.mjs', platform: 'node' })
    await bundle.write({ dir: join(consumer.dir, 'bundled') })
    await bundle.close()
    const bundled = await run(process.execPath, ['bundled/threaded.js'], { cwd: consumer.dir })
    expect(bundled.output).toMatch(/^ERR_MESH_OPTION .*external/)
    expect(bundled.code).toBe(0)
  })
})

describe('an installation', () => {
  it('has no native code', () => {
    const files = readdirSync(join(consumer.dir, 'node_modules'), { recursive: true, encoding: 'utf8' })
    expect(files).toContain(join('lru-cache', 'package.json'))
    expect(files.filter(file => file.endsWith('.node'))).toEqual([])
  })

  it('has no package with an install script, which would make `pnpm add` fail', () => {
    const { packages } = JSON.parse(readFileSync(join(consumer.dir, 'package-lock.json'), 'utf8')) as {
      packages: Record<string, { hasInstallScript?: boolean }>
    }
    const folders = Object.keys(packages)
    expect(folders).toContain('node_modules/cachemesh')
    expect(folders.filter(folder => packages[folder]?.hasInstallScript)).toEqual([])
  })
})

describe('the package', () => {
  it('stays small', () => {
    expect(consumer.packed.unpackedSize).toBeLessThan(UNPACKED_BYTES_MAX)
    expect(consumer.packed.entryCount).toBeLessThan(FILES_MAX)
  })

  it('leaves out the example application, which needs packages that it does not install', () => {
    expect(existsSync(join(ROOT, 'dist/demo/auction'))).toBe(true)
    expect(existsSync(join(consumer.installed, 'dist/demo/auction'))).toBe(false)
  })

  it('has no character in its code that doubles the memory of a file', () => {
    const code = join(consumer.installed, 'dist/commonjs')
    const files = readdirSync(code).filter(file => file.endsWith('.js'))
    expect(files).toContain('part-transport.js')
    expect(files.filter(file => readFileSync(join(code, file)).some(byte => byte > 0x7f))).toEqual([])
  })

  it('has the encoder of msgpackr without its decoder', () => {
    const code = readFileSync(join(consumer.installed, 'dist/commonjs/part-local-member.js'), 'utf8')
    expect(code).toMatch(/\bPackr = class\b/)
    expect(code).not.toMatch(/\bcheckedRead\b/)
    expect(code).not.toMatch(/^currentExtensions\[/m)
  })

  it.for([
    ['elliptic curves in JavaScript', 'part-transport.js', 'weierstrass'],
    ['the metrics of gossipsub', 'part-transport.js', 'gossipsub_mcache_size'],
    ['locks between threads, whose channel keeps Deno alive', 'part-transport.js', 'BroadcastChannel'],
    ['the search for the native addon of msgpackr', 'part-local-member.js', 'msgpackr-extract'],
    ['the Lua libraries that start programs', 'program.js', 'child_process'],
    ['the lookup of its version, which fails in the bundle of an application', 'prometheus.js', 'package.json']
  ] as const)('leaves out %s', ([, file, word]) => {
    const code = readFileSync(join(consumer.installed, 'dist/commonjs', file), 'utf8')
    expect(code.includes(word), `${file} contains ${word}`).toBe(false)
  })

  it('shares code between its files without getters, which would slow down each call', () => {
    const code = join(consumer.installed, 'dist/commonjs')
    const shared = Object.entries(Object.getOwnPropertyDescriptors(require(join(code, 'part-local-member.js'))))
    expect(shared.length).toBeGreaterThan(10)
    expect(shared.filter(([, { get }]) => get !== undefined).map(([name]) => name)).toEqual([])
  })

  it('runs in strict mode, as its sources do', () => {
    const code = join(consumer.installed, 'dist/commonjs')
    const files = readdirSync(code).filter(file => file.endsWith('.js'))
    const isStrict = (file: string): boolean => /^(#!.*\n)?"use strict";/.test(readFileSync(join(code, file), 'utf8'))
    expect(files).toContain('part-transport.js')
    expect(files.filter(file => !isStrict(file))).toEqual([])
  })

  it('gives the same things to `import` and `require`, in all its entries', async () => {
    for (const name of PEERS) consumer.link(name)
    const ran = await run(process.execPath, ['entries.mjs'], { cwd: consumer.dir })
    expect(ran.code, ran.output).toBe(0)
    expect(ran.output).toContain('cachemesh/unstorage default\n')
  })

  it('passes publint', async () => {
    const { messages, pkg } = await publint({ pkgDir: consumer.installed, pack: false, strict: true })
    expect(messages.map(message => formatMessage(message, pkg))).toEqual([])
  })

  it('passes attw', async () => {
    const attw = require.resolve('@arethetypeswrong/cli/package.json').replace(/package\.json$/, 'dist/index.js')
    const ran = await run(process.execPath, [attw, consumer.tarball, '--no-emoji', '--no-color'], { cwd: consumer.dir })
    expect(ran).toMatchObject({ code: 0 })
    for (const entry of ['cachemesh', 'cachemesh/dashboard', 'cachemesh/prometheus'])
      expect(ran.output).toMatch(new RegExp(`"${entry}\\\\?".*OK \\(CJS\\).*OK \\(ESM\\)`))
  })

  it('lists every package that is built into it, with version and licence', () => {
    const read = (file: string): string => readFileSync(join(consumer.installed, 'dist', file), 'utf8')
    // The build names the file of each part in a comment. The package has no comments.
    const libp2p = readFileSync(join(ROOT, 'dist/lib/adapters/libp2p/transport.js'), 'utf8')
    const files = libp2p.matchAll(/^\/\/ .*\bnode_modules\/((?:@[^/]+\/)?[^/]+)\//gm)
    const bundled = new Set([...files].map(([, name]) => name))
    expect(bundled.size).toBeGreaterThan(40)
    const { components } = JSON.parse(read('sbom.cdx.json')) as { components: Component[] }
    const listed = components.map(({ group, name }) => (group === undefined ? name : `${group}/${name}`))
    const expected = [...bundled, 'uplot', 'fengari', 'sprintf-js', 'msgpackr']
    expect(expected.filter(name => !listed.includes(name as string))).toEqual([])
    const licences = read('licences.txt')
    for (const [i, { version, purl }] of components.entries()) {
      expect(purl).toBe(`pkg:npm/${listed[i]?.replace('@', '%40')}@${version}`)
      expect(licences).toContain(`\n${listed[i]} ${version}\nlicence: `)
    }
  })

  it('has the command `cachemesh`', async () => {
    const { version } = JSON.parse(readFileSync(join(consumer.installed, 'package.json'), 'utf8')) as {
      version: string
    }
    const ran = await run('npx', ['--loglevel=error', 'cachemesh', '--version'], { cwd: consumer.dir })
    expect(ran).toEqual({ code: 0, output: `${version}\n` })
  })

  it('has the demo', async () => {
    const args = ['cachemesh', 'demo', '--port', '0', '--members', '2', '--seconds', '1']
    const ran = await run('npx', args, { cwd: consumer.dir })
    expect(ran).toEqual({ code: 0, output: expect.stringContaining('2 of 2 processes are ready') })
  })

  it('has all files that its pages link to', () => {
    const links = pagesOf(consumer.installed).flatMap(page => {
      const prose = readFileSync(join(consumer.installed, page), 'utf8').replace(/^```[\s\S]*?^```/gm, '')
      return [...prose.matchAll(/\]\((?!https?:|#)([^)#\s]+)/g)].map(([, link]) => join(dirname(page), link as string))
    })
    expect(links.length).toBeGreaterThan(100)
    // npm shows the README with the pictures of the repository.
    const missing = links.filter(link => !link.endsWith('.png') && !existsSync(join(consumer.installed, link)))
    expect(missing).toEqual([])
  })

  it('has types that accept correct code and reject mistakes, under strict settings and without Temporal', async () => {
    consumer.link('@types/node')
    const tsc = require.resolve('typescript/package.json').replace(/package\.json$/, 'bin/tsc')
    const ran = await run(process.execPath, [tsc, '-p', 'tsconfig.json'], { cwd: consumer.dir })
    expect(ran.output).toBe('')
    expect(ran.code).toBe(0)
    const files = await run(process.execPath, [tsc, '-p', 'tsconfig.json', '--listFilesOnly'], { cwd: consumer.dir })
    expect(files.output).toContain('lib.esnext.disposable.d.ts')
    expect(files.output).not.toContain('lib.esnext.temporal.d.ts')
  })
})

interface Runtime {
  readonly name: string
  readonly program: string
  readonly args?: readonly string[]
}

function isThere<R extends { program: string | undefined }>(runtime: R): runtime is R & { program: string } {
  return runtime.program !== undefined && runtime.program !== ''
}

/** A component of CycloneDX. */
interface Component {
  readonly group?: string
  readonly name: string
  readonly version: string
  readonly purl: string
}

async function versionOf(node: string): Promise<string> {
  return (await run(node, ['--version'], { cwd: consumer.dir })).output.trim()
}
