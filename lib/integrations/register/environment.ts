/**
 * The environment variables of `cachemesh/register`. Each option of `cachemesh redis` that configures the member has one:
 * `--min-members` is CACHEMESH_MIN_MEMBERS. An empty variable counts as unset.
 */
import { WrongUsage } from '../cli/call.ts'
import { JOINING, OPTIONS, type OptionName, type Options } from '../cli/options.ts'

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
