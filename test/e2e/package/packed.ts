/** Packs the package, and installs it into a new project, as a user would. */
import { execFile, execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'

const ROOT = resolve(import.meta.dirname, '../../..')
const RUN_MS_MAX = 120_000

/** The arguments of an `npm install` that ignores releases after this commit, so its result is the same on any day. */
export function installArgs(): string[] {
  const committedAt = execFileSync('git', ['log', '-1', '--format=%cI'], { cwd: ROOT, encoding: 'utf8' }).trim()
  return ['install', `--before=${committedAt}`, '--no-audit', '--no-fund']
}

export interface Ran {
  readonly code: number
  readonly output: string
}

/** Runs a program to its end. Throws only if the program cannot run, and not for its exit code. */
export async function run(
  program: string,
  args: readonly string[],
  o: { cwd: string; env?: NodeJS.ProcessEnv }
): Promise<Ran> {
  const env = { ...userEnv(), ...o.env }
  try {
    const { stdout, stderr } = await promisify(execFile)(program, args, {
      cwd: o.cwd,
      env,
      timeout: RUN_MS_MAX,
      maxBuffer: 2 ** 26
    })
    return { code: 0, output: stdout + stderr }
  } catch (error) {
    const { code, stdout, stderr } = error as { code?: unknown; stdout?: string; stderr?: string }
    if (typeof code !== 'number') throw error
    return { code, output: `${stdout}${stderr}` }
  }
}

/** The answer of `npm pack`. */
interface Packed {
  readonly filename: string
  /** Bytes. */
  readonly unpackedSize: number
  /** The number of files. */
  readonly entryCount: number
}

export class Consumer {
  readonly dir = mkdtempSync(join(tmpdir(), 'cachemesh-consumer-'))
  #packed: Packed = { filename: '', unpackedSize: 0, entryCount: 0 }

  get packed(): Packed {
    return this.#packed
  }

  get tarball(): string {
    return join(this.dir, this.#packed.filename)
  }

  get installed(): string {
    return join(this.dir, 'node_modules', 'cachemesh')
  }

  /** Packs the build and installs it. */
  async install(): Promise<void> {
    const packed = await run('npm', ['pack', '--ignore-scripts', '--json', '--pack-destination', this.dir], {
      cwd: ROOT
    })
    const [about] = JSON.parse(packed.output.slice(packed.output.indexOf('['), packed.output.lastIndexOf(']') + 1))
    this.#packed = about
    cpSync(join(import.meta.dirname, 'consumer'), this.dir, { recursive: true })
    writeFileSync(join(this.dir, 'package.json'), JSON.stringify({ name: 'consumer', private: true, type: 'module' }))
    const args = [...installArgs(), '--ignore-scripts', this.tarball]
    const installed = await run('npm', args, { cwd: this.dir })
    if (installed.code !== 0) throw new Error(`npm install failed\n${installed.output}`)
  }

  /** Links a package of this project that the consumer needs, but cachemesh does not install. */
  link(name: string): void {
    const to = join(this.dir, 'node_modules', name)
    mkdirSync(resolve(to, '..'), { recursive: true })
    symlinkSync(join(ROOT, 'node_modules', name), to)
  }

  end(): void {
    rmSync(this.dir, { recursive: true, force: true })
  }
}

/** The environment without the variables of the test runner and of npm. */
function userEnv(): NodeJS.ProcessEnv {
  const toolVariables = /^(VITEST|JEST|NODE_(?!EXTRA_CA_CERTS)|npm_|TEST$|DEV$|PROD$|MODE$|BASE_URL$|SSR$)/
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !toolVariables.test(name)))
}
