/** Condenses the member list of a large mesh. Outliers keep a line of their own, and all others are grouped by host. */

/** Up to this number, the dashboard names each member, or each host. */
export const NAMED_MAX = 12
/** A member is an outlier if its reads or its memory exceed the median by this factor. */
const FACTOR = 3
/** Below these numbers, a difference is random noise. */
const READS_MIN = 50
const BYTES_MIN = 1024 ** 2

export const readsOf = ({ readsPerSecond }) => Object.values(readsPerSecond).reduce((sum, rate) => sum + rate, 0)

/**
 * Splits the members into outliers and groups. An outlier has a reason (`why`) if its load is unusual. The others are
 * grouped by host, or form a single group if there are too many hosts.
 */
export function sortOut(members) {
  if (members.length <= NAMED_MAX) return { single: members.map(member => ({ member })), groups: [] }
  const usual = { reads: median(members.map(readsOf)), bytes: median(members.map(({ memoryBytes }) => memoryBytes)) }
  const judged = members.map(member => ({ member, why: excessOf(member, usual) }))
  const differs = ({ member, why }) => why !== undefined || !isWell(member)
  const plain = judged.filter(each => !differs(each)).map(({ member }) => member)
  const groups = [...byHost(plain)].map(([host, members]) => ({ host, members }))
  return {
    single: judged.filter(differs).sort((a, b) => urgencyOf(b.member) - urgencyOf(a.member)),
    groups: groups.length <= NAMED_MAX ? groups : [{ host: `${groups.length} hosts`, members: plain }]
  }
}

/** Hosts in the order of their names, with their members. */
export function byHost(members, factsOf = member => member) {
  const hosts = [...new Set(members.map(member => factsOf(member).host))]
  const groups = new Map(hosts.sort(new Intl.Collator('en', { numeric: true }).compare).map(host => [host, []]))
  for (const member of members) groups.get(factsOf(member).host).push(member)
  return groups
}

export const isPrompt = ({ isSilent, isStraggler, status }) => !isSilent && !isStraggler && status === 'alive'
const isWell = member => isPrompt(member) && member.safeToStop.ok && !(member.diskLagMs > 5_000)

function urgencyOf(member) {
  if (!isPrompt(member)) return 2
  return isWell(member) ? 0 : 1
}

function excessOf(member, usual) {
  if (readsOf(member) > Math.max(READS_MIN, FACTOR * usual.reads)) return 'It reads far more than the others.'
  if (member.memoryBytes > Math.max(BYTES_MIN, FACTOR * usual.bytes)) return 'It stores far more than the others.'
  return undefined
}

function median(numbers) {
  return numbers.toSorted((a, b) => a - b)[numbers.length >> 1]
}
