/**
 * `--witness` and CACHEMESH_WITNESS: the URL of a PostgreSQL database. It often has a password, so no message quotes it.
 *
 * A member that holds keys takes part in the quorum. A short-lived command only reads the addresses from the table. So
 * it does not wait for a quorum, and can show why a side of a split has none.
 */
import { addressesIn, type Witness } from '../../index.ts'
import { type Connect, reasonOf } from '../postgres/connection.ts'
import { peekWitness } from '../postgres/witness.ts'
import { postgresWitness } from '../postgres.ts'
import { flagOf, Refused, type Settings, WrongUsage } from './call.ts'
import { clientFactory } from './postgres-package.ts'

/** With an @ after the host, the clients would take a part of the password for the host, and errors would show it. */
const POSTGRES_URL = /^postgres(ql)?:\/\/[^/?#]*([/?][^@#]*)?$/

interface WitnessUrl {
  readonly url: string
  /** The option or the variable that it comes from. */
  readonly origin: string
}

export function witnessUrlOf({ options, env, nameOf = flagOf }: Settings): WitnessUrl | undefined {
  if (options.witness !== undefined) return { url: options.witness, origin: nameOf('witness') }
  return env.CACHEMESH_WITNESS ? { url: env.CACHEMESH_WITNESS, origin: 'CACHEMESH_WITNESS' } : undefined
}

/** The witness of a member that holds keys. */
export async function witnessOf(settings: Settings): Promise<Witness | undefined> {
  const { options, nameOf = flagOf } = settings
  const given = witnessUrlOf(settings)
  if (given === undefined) return undefined
  if (options['min-members'] !== undefined) {
    const minMembers = nameOf('min-members')
    throw new WrongUsage(
      `Expected either ${given.origin} or ${minMembers}, got both. A mesh has one kind of quorum, so remove ${minMembers}.`
    )
  }
  return postgresWitness({ connect: await connectTo(given) })
}

/** The addresses that the witness lists for a mesh. There is at least one. */
export async function listedAddresses(given: WitnessUrl, mesh: string, region = ''): Promise<string[]> {
  const rows = await peekWitness(await connectTo(given), { mesh, region }).catch(error => {
    throw new Refused(
      `The witness cannot be read: ${reasonOf(error).replace(/\.$/, '')}. Check ${given.origin}, or add the address of one member: --seeds 10.0.0.5:7700`
    )
  })
  const addresses = addressesIn(rows)
  if (addresses.length > 0) return addresses
  throw new Refused(
    `The witness lists no member of the mesh '${mesh}'. Start the application, or check --mesh and ${given.origin}. If the mesh has regions, name one with --region.`
  )
}

async function connectTo({ url, origin }: WitnessUrl): Promise<Connect> {
  if (!POSTGRES_URL.test(url)) {
    throw new WrongUsage(
      `Expected ${origin} to be a URL like postgres://user:password@host/database, but it is not. Percent-encode characters such as @, / and # in the password.`
    )
  }
  const newClient = await clientFactory()
  if (newClient === undefined) {
    throw new WrongUsage(
      `${origin} needs the package pg or postgres, and the folder ${process.cwd()} has neither. Start in the folder of your application, or run npm install pg.`
    )
  }
  try {
    // A client parses its URL at once, and opens nothing before it is used.
    newClient(url)
  } catch (error) {
    throw new WrongUsage(`${origin} cannot be used (${reasonOf(error)}). Correct it.`)
  }
  return () => newClient(url)
}
