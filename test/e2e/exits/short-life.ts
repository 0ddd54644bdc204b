/**
 * A program that starts a mesh and reads a key. It leaves the mesh if its plan says so, and exits by itself. At the exit
 * it prints a report. It runs without an IPC channel, because a channel would keep the process alive.
 */
import { writeSync } from 'node:fs'
import { Session } from 'node:inspector'
import { createMesh, type MeshOptions, seeds } from '../../../lib/index.ts'

export interface ShortLife {
  options: MeshOptions
  /** Addresses for discovery. */
  seeds?: readonly string[]
  /** The program waits for this many members. */
  members?: number
  leave: boolean
}

export interface ShortLifeReport {
  readonly scripts: readonly string[]
  readonly resources: readonly string[]
  readonly members: number
  readonly value: unknown
}

const plan: ShortLife = JSON.parse(process.argv[2] ?? '')
const before = count(process.getActiveResourcesInfo())

const mesh = await createMesh(
  plan.seeds === undefined ? plan.options : { ...plan.options, discovery: [seeds(plan.seeds)] }
)
if (plan.members !== undefined) await mesh.ready({ members: plan.members, timeout: '5m' })
const cache = mesh.cache('products', { ttl: '1h', load: (id: string) => `loaded ${id}` })
const value = await cache.get('lamp')
const { length: members } = mesh.members
const resources = process.getActiveResourcesInfo().filter(name => {
  // Work at the end of this turn keeps no process alive. On a busy machine, each late timer adds some.
  if (name === 'Immediate') return false
  const left = (before.get(name) ?? 0) - 1
  before.set(name, left)
  return left < 0
})
const scripts = loadedScripts()
if (plan.leave) await mesh.leave()

process.once('exit', () => {
  const report: ShortLifeReport = { scripts, resources, members, value }
  writeSync(1, JSON.stringify(report))
})

function count(names: readonly string[]): Map<string, number> {
  const counts = new Map<string, number>()
  for (const name of names) counts.set(name, (counts.get(name) ?? 0) + 1)
  return counts
}

/** The URLs of all scripts that this process has loaded, ESM and CommonJS. */
function loadedScripts(): string[] {
  const urls: string[] = []
  const session = new Session()
  session.connect()
  session.on('Debugger.scriptParsed', ({ params }) => urls.push(params.url))
  session.post('Debugger.enable')
  session.disconnect()
  return urls.filter(url => url.startsWith('file:'))
}
