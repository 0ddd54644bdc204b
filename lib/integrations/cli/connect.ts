/**
 * Connects a short-lived command to a mesh. The process joins as a client: it dials other members, does not listen, and
 * stores no keys.
 *
 * If no member answers, the user should learn within seconds what was tried. For that error message, the search records
 * the addresses that discovery returns, and captures the mesh's warning about why they are unreachable.
 */
import { readFileSync } from 'node:fs'
import {
  createMesh,
  isMeshError,
  type Logger,
  local,
  localMeshes,
  type Mesh,
  type MeshOptions,
  seeds
} from '../../index.ts'
import { timeText } from '../shared/amounts.ts'
import { type Call, flagOf, Refused, type Settings, WrongUsage } from './call.ts'
import { listedAddresses, witnessUrlOf } from './witness.ts'

type Source = ReturnType<typeof local>

/** A member that hangs must not hold up the end of a command. */
const LEAVE_TIMEOUT = '1s'

/** Finds the mesh of the call, does the work, and leaves. */
export async function withMesh(call: Call, work: (mesh: Mesh) => Promise<void>): Promise<void> {
  const mesh = await findMesh(call)
  try {
    await work(mesh)
  } finally {
    await mesh.leave({ timeout: LEAVE_TIMEOUT })
  }
}

/** Makes this process a member of the mesh that the settings name. */
export async function joinMesh(
  settings: Settings,
  options: Omit<MeshOptions, 'name' | 'secret' | 'insecure'>
): Promise<Mesh> {
  const secret = secretsOf(settings)
  const { options: given, nameOf = flagOf } = settings
  try {
    return await createMesh({
      name: await meshNameOf(settings),
      secret,
      insecure: given.insecure,
      classes: 'plain',
      ...options
    })
  } catch (error) {
    if (secret !== undefined || !isMeshError(error, 'ERR_MESH_SECRET')) throw error
    throw new WrongUsage(
      `Other machines are reached only with the secret of the mesh. Set CACHEMESH_SECRET, or name a file with ${nameOf('secret-file')}. If the mesh has none, use ${nameOf('insecure')}.`
    )
  }
}

/** The place to look for members. Seeds come first, so that a command also works while the witness is down. */
async function sourceOf(call: Call, name: string): Promise<Source> {
  const { options } = call
  if (options.seeds !== undefined) return seeds(options.seeds)
  const witness = witnessUrlOf(call)
  if (witness === undefined) return local()
  const addresses = await listedAddresses(witness, name, options.region)
  // Unlike `seeds`, it does not fail at a malformed address, which anybody who can write the table may have added.
  return { name: 'witness', find: () => addresses }
}

async function findMesh(call: Call): Promise<Mesh> {
  const name = await meshNameOf(call)
  const source = await sourceOf(call, name)
  const named = new Set<string>()
  const search = new AbortController()
  const giveUp = (text: string): void => search.abort(new Refused(`No member of the mesh '${name}' answers. ${text}`))
  let why: string | undefined
  const timer = setTimeout(() => giveUp(why ?? notInTime(call, named)), call.timeoutMs)
  const log: Logger = {
    debug: () => {},
    // An info line means that a member has joined the view. From here on, the timeout of `createMesh` applies.
    info: () => clearTimeout(timer),
    warn: line => {
      if (!isAloneWarning(line)) return
      why = unreachable(line.err)
      // With --timeout, keep waiting for a member that is slow or still starting.
      if (call.options.timeout === undefined) giveUp(why)
    },
    error: () => {}
  }
  try {
    const joining = joinMesh(call, { discovery: [noting(source, named)], listen: false, log })
    // A dial cannot be cancelled. If the search is aborted, the dial ends when the process exits.
    const mesh = await Promise.race([joining, rejection(search.signal)])
    if (mesh.members.length > 1) return mesh
    if (named.size === 0) throw nobodyHere(name)
    // No address has accepted the connection. Wait for a retry to succeed, or for the warning with the reasons.
    await mesh.ready({ members: 2, timeout: call.timeoutMs, signal: search.signal })
    return mesh
  } finally {
    clearTimeout(timer)
  }
}

/** Wraps a discovery source, and adds each address that it finds to `named`. */
function noting(source: Source, named: Set<string>): Source {
  return {
    ...source,
    async find(o) {
      const addresses = await source.find(o)
      for (const address of addresses) named.add(address)
      return addresses
    }
  }
}

function rejection(signal: AbortSignal): Promise<never> {
  return new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason), { once: true }))
}

/** The warning with this code has the reason for each address in `err`. */
function isAloneWarning(line: object): line is { code: string; err: unknown } {
  return 'code' in line && line.code === 'CACHEMESH_ALONE' && 'err' in line
}

function unreachable(reasons: unknown): string {
  return `${reasons}. Check that the application runs, and that the name and the secret are the same. The secret comes from CACHEMESH_SECRET or --secret-file.`
}

function notInTime({ timeoutMs }: Call, named: ReadonlySet<string>): string {
  const tried = named.size === 0 ? '' : ` at ${[...named].join(', ')}`
  return `None was found${tried} within ${timeText(timeoutMs)}. Check the addresses, the secret and the firewall, or wait longer with --timeout.`
}

function nobodyHere(name: string): Refused {
  return new Refused(
    `No process of this user has announced a member of the mesh '${name}' on this machine. Start the application, or check --mesh. If the application sets its own discovery, or runs elsewhere, set CACHEMESH_WITNESS or add the address of one member: --seeds 127.0.0.1:7700`
  )
}

/** The name is required even if only one mesh runs here, so that a script never changes another one by accident. */
async function meshNameOf({ options, env }: Settings): Promise<string> {
  const name = options.mesh ?? env.CACHEMESH_NAME
  if (name !== undefined && name !== '') return name
  throw new WrongUsage(
    `Expected the name of a mesh. Add --mesh <name>, or set CACHEMESH_NAME. ${await localMeshesText()}`
  )
}

async function localMeshesText(): Promise<string> {
  const meshes = await localMeshes()
  if (meshes.length === 0) return 'It is the name in createMesh. No mesh of this user was found on this machine.'
  const names = meshes.map(({ name, pids }) => `'${name}' (pid ${pids.join(', ')})`)
  return `Meshes on this machine: ${names.join(', ')}`
}

/** During a rotation of the secret, a member needs the old one too. */
function secretsOf(settings: Settings): string[] | undefined {
  const secrets = [secretOf(settings), settings.env.CACHEMESH_OLD_SECRET || undefined].filter(
    secret => secret !== undefined
  )
  return secrets.length > 0 ? secrets : undefined
}

/** Reads the secret from a file or the environment. On the command line, all users of the machine could see it. */
function secretOf({ options, env, nameOf = flagOf }: Settings): string | undefined {
  const path = options['secret-file']
  if (path === undefined) return env.CACHEMESH_SECRET === '' ? undefined : env.CACHEMESH_SECRET
  try {
    return readFileSync(path, 'utf8').trim()
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    throw new WrongUsage(
      `Expected ${nameOf('secret-file')} to name a file with the secret, but ${path} cannot be read (${code}).`
    )
  }
}
