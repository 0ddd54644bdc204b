/**
 * The environment variables of `cachemesh/register`. Each option of `cachemesh redis` that configures the member has one:
 * `--min-members` is CACHEMESH_MIN_MEMBERS. An empty variable counts as unset.
 */
import { createHash, randomBytes } from 'node:crypto'
import { WrongUsage } from '../cli/call.ts'
import { JOINING, OPTIONS, type OptionName, type Options } from '../cli/options.ts'

/** Distinguishes a URL that is inherited from a parent process from that of a real Redis. */
const PASSWORD_PREFIX = 'cachemesh-'

const BOOLEANS = new Map(Object.entries({ true: true, 1: true, false: false, 0: false }))

/** In cluster mode, PM2 passes the variables as JSON, and copies them into `process.env` after this module has run. */
export function environment(): NodeJS.ProcessEnv {
  const ofPm2 = Object.entries(JSON.parse(process.env.pm2_env ?? '{}')).map(([name, value]) => [name, String(value)])
  return { ...process.env, ...Object.fromEntries(ofPm2) }
}

export function setVariable(name: string, value: string): void {
  process.env[name] = value
  const { pm2_env: ofPm2 } = process.env
  if (ofPm2 !== undefined) process.env.pm2_env = JSON.stringify({ ...JSON.parse(ofPm2), [name]: value })
}

export function variableOf(option: OptionName): string {
  return option === 'mesh' ? 'CACHEMESH_NAME' : `CACHEMESH_${option.toUpperCase().replaceAll('-', '_')}`
}

export function optionsIn(env: NodeJS.ProcessEnv): Options {
  if (!env.CACHEMESH_NAME) {
    throw new WrongUsage(
      'The mesh has no name. Set CACHEMESH_NAME to the same name, such as shop, in all processes of the application.'
    )
  }
  const given = [...JOINING, 'min-members' as const].flatMap(option => {
    const text = env[variableOf(option)]
    if (!text) return []
    return [[option, OPTIONS[option].type === 'boolean' ? booleanOf(variableOf(option), text) : text]]
  })
  return Object.fromEntries(given)
}

function booleanOf(variable: string, text: string): boolean {
  const value = BOOLEANS.get(text)
  if (value === undefined) throw new WrongUsage(`Expected ${variable} to be true or false, got '${text}'.`)
  return value
}

/** The variables from which the application reads the URL of Redis. */
export function urlVariablesIn(env: NodeJS.ProcessEnv): string[] {
  const list = env.CACHEMESH_URL_VARIABLES || 'REDIS_URL'
  const variables = list.split(',').map(variable => variable.trim())
  if (!variables.every(variable => /^[a-z_]\w*$/i.test(variable))) {
    // A URL that is given by mistake may contain a password, so the value is not quoted.
    throw new WrongUsage(
      'Expected CACHEMESH_URL_VARIABLES to be names of environment variables, such as REDIS or CACHE_URL,PUBSUB_URL.'
    )
  }
  // Neither Redis nor the mesh may win silently: the processes of one application would not share their locks.
  const taken = variables.find(variable => env[variable] && !hasPassword(env[variable], PASSWORD_PREFIX))
  if (taken === undefined) return variables
  throw new WrongUsage(`${taken} is already set. Unset it to use the mesh, or remove cachemesh/register to use Redis.`)
}

/** A random password. Its prefix identifies the mesh, so that a child process can recognize a server of its own mesh. */
export function newPassword(mesh: string): string {
  return `${passwordPrefixOf(mesh)}${randomBytes(24).toString('hex')}`
}

/** True if all URL variables point to a server of an ancestor process, and no other mesh is requested for this one. */
export function inheritsServer(env: NodeJS.ProcessEnv): boolean {
  const prefix = env.CACHEMESH_NAME ? passwordPrefixOf(env.CACHEMESH_NAME) : PASSWORD_PREFIX
  return urlVariablesIn(env).every(variable => hasPassword(env[variable], prefix))
}

/** The name is hashed, because it may contain characters that a URL must not. */
function passwordPrefixOf(mesh: string): string {
  return `${PASSWORD_PREFIX}${createHash('sha256').update(mesh).digest('hex').slice(0, 8)}-`
}

function hasPassword(url: string | undefined, prefix: string): boolean {
  return url?.startsWith(`redis://:${prefix}`) === true
}
