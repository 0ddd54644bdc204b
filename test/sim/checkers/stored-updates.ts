import { nameOf } from './changes.ts'
import { type Checker, type ClientCall, Violation } from './checker.ts'

/** The origin has each acknowledged `update` of a cache with a `writer`, if members only join and leave (F7, F8, F11). */
export function updatesAreStored(rows: ReadonlyMap<string, readonly number[]>): Checker {
  const updates: ClientCall[] = []
  return {
    callEnded: call => {
      if ((call.cache === 'orders' || call.cache === 'drafts') && call.failed === undefined) updates.push(call)
    },
    settled: () => {
      const lost = updates.find(update => !rows.get(nameOf(update))?.includes(update.wrote as number))
      if (lost === undefined) return
      throw new Violation(
        'no origin write is lost',
        `the origin has [${rows.get(nameOf(lost))}] as ${nameOf(lost)}, but the update ${lost.wrote} of member ${lost.member} from ${lost.beganMs} to ${lost.endedMs} was acknowledged`
      )
    }
  }
}
