/** What the dashboard and the command line share about stragglers: members whose event loop is repeatedly blocked. */
import type { Member } from '../../index.ts'

/** A straggler needs a few of its long turns to answer a request for its metrics. */
const STRAGGLER_REPORT_MS_MAX = 3_000

/** How long to wait for the metrics of all members. Those of a straggler are worth a longer wait than `usualMs`. */
export function reportTimeoutMs(members: readonly Member[], usualMs: number): number {
  return members.some(({ straggler }) => straggler) ? STRAGGLER_REPORT_MS_MAX : usualMs
}

/** Names a straggler, and says what the mesh does about it. Each sentence fits into a line of a terminal. */
export function stragglerSentences(name: string): string[] {
  return [
    `${name} is a straggler: its event loop is repeatedly blocked.`,
    'Its keys are read from their backups, and other processes take over its loads.',
    'It gets no near copies. Writes of its keys still wait for it.'
  ]
}
