/** Takes the program and the manifests from the Kubernetes guide, and puts the program into the folder of an image. */
import { execFileSync } from 'node:child_process'
import { cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { parseAllDocuments } from 'yaml'

const ROOT = resolve(import.meta.dirname, '../..')
const PAGE = readFileSync(join(ROOT, 'lib/docs/operations/kubernetes.md'), 'utf8')
const HELLO = "response.end('hello')"

function blocksOf(language: string): string[] {
  const fenced = new RegExp(`^\`\`\`${language}\\n(.*?)^\`\`\``, 'gms')
  return [...PAGE.matchAll(fenced)].map(([, block]) => block as string)
}

export function manifestsOf(...kinds: string[]) {
  const all = blocksOf('yaml').flatMap(yaml => parseAllDocuments(yaml).map(document => document.toJS()))
  return all.filter(({ kind }) => kinds.includes(kind))
}

/** The release is bad if `IS_BAD` is set: it crashes as soon as it has taken its keys. */
function program(): string {
  const [text = ''] = blocksOf('ts no-run')
  if (!text.includes(HELLO)) throw new Error(`Expected ${HELLO} in the program of the guide. Adapt guide.ts to it.`)
  return [
    "import { applicationOf } from './application.ts'",
    text
      .replace('const probes', 'const application = applicationOf(mesh)\nconst probes')
      .replace(HELLO, 'application(request, response)'),
    "if (process.env.IS_BAD) throw new Error('a bug of the release')"
  ].join('\n')
}

/** Uses the packed package. The dependencies are copied from this checkout, so no registry is needed. */
export function writeImageFolder(folder: string): void {
  const npm = (...args: string[]): string => execFileSync('npm', args, { cwd: ROOT, encoding: 'utf8' }).trim()
  const packed = npm('pack', '--silent', '--pack-destination', folder).split('\n').at(-1) as string
  const own = join(folder, 'node_modules/cachemesh')
  mkdirSync(own, { recursive: true })
  execFileSync('tar', ['-xf', join(folder, packed), '-C', own, '--strip-components=1'])
  const { dependencies } = JSON.parse(readFileSync(join(own, 'package.json'), 'utf8'))
  const selectors = ['pg', ...Object.keys(dependencies)].flatMap(name => [`[name="${name}"]`, `[name="${name}"] *`])
  for (const { location } of JSON.parse(npm('query', selectors.join(','))))
    cpSync(join(ROOT, location), join(folder, location), { recursive: true })
  for (const file of ['application.ts', 'backend.ts']) cpSync(join(import.meta.dirname, file), join(folder, file))
  writeFileSync(join(folder, 'server.js'), program())
  writeFileSync(join(folder, 'package.json'), '{ "type": "module" }')
  writeFileSync(join(folder, 'Dockerfile'), 'FROM node:26-slim\nWORKDIR /app\nCOPY . .\n')
}
