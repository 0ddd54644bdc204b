/**
 * The known limitations that a random history can meet. A checker that finds a broken promise asks here whether the
 * history had exactly the faults of a documented limitation. Anything else is a defect.
 *
 * Each excuse names the faults that must have happened, to which key and in which time, and cites its section of
 * `known-limitations.md`. A test shows that the same symptom without those faults still fails. `npm run sim` prints in
 * how many histories each one was used, because an excuse that is used often may hide a defect.
 */

interface Excuse {
  /** A heading of `lib/docs/reference/known-limitations.md`. */
  readonly section: string
  readonly faults: string
}

export const EXCUSES = {
  // ── the default histories ──
  'overloaded without a confirmed quorum': {
    section: 'A second fault follows the first',
    faults: 'With a quorum, a member was overloaded during the read, while a path was broken or a member hung.'
  }

  // ── deploys and splits ──

  // ── restarts ──

  // ── leases ──
} as const satisfies Record<string, Excuse>

export type ExcuseName = keyof typeof EXCUSES

/** The excuses that one history has used. */
export class Excuses {
  readonly used = new Set<ExcuseName>()

  /** Call it only for a broken promise, so that the counts mean something. Returns `hadFaults`. */
  accept(name: ExcuseName, hadFaults: boolean): boolean {
    if (hadFaults) this.used.add(name)
    return hadFaults
  }
}
