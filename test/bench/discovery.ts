/** How the members of a benchmark find each other. */
import { type Discovery, local, seeds } from 'cachemesh'

/** With `bySocketFile`, members find each other as processes of one host do without options. */
export function discoveryOf(members: readonly string[], bySocketFile = false): Discovery[] {
  return [...(members.length > 0 ? [seeds(members)] : []), ...(bySocketFile ? [local()] : [])]
}
