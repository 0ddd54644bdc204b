import { PARTITIONS } from '../../lib/cluster/placement/hash.ts'

/** The line of a failure that says how to replay it. A seed plays another history with another number of partitions. */
export function replayCommand(seed: number, kind?: string, knobs: object = {}): string {
  const words = [`--seed ${seed}`, `--partitions ${PARTITIONS}`]
  if (kind !== undefined) words.unshift(`--${kind}`)
  if (Object.keys(knobs).length > 0) words.push(`--knobs '${JSON.stringify(knobs)}'`)
  return `replay: npm run sim -- ${words.join(' ')}`
}
