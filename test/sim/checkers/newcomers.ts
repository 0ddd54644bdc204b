import { memberNameOf } from '../../../lib/sim/network.ts'
import { isWrite, nameOf } from './changes.ts'
import type { Checker, ClientCall, MeshHistory } from './checker.ts'

/**
 * Members that have started and do not know any other member yet. In their own view they are primary of every key, and
 * they can ask nobody else. Applications that wait until their mesh is ready call later.
 */
export class Newcomers {
  readonly #history: MeshHistory
  readonly #aloneUntilMs = new Map<string, number>()
  readonly #writtenAlone = new Set<string>()

  constructor(history: MeshHistory) {
    this.#history = history
  }

  get hooks(): Required<Pick<Checker, 'memberStarts' | 'viewChanged'>> {
    return {
      memberStarts: member => void this.#aloneUntilMs.set(memberNameOf(member), Number.POSITIVE_INFINITY),
      viewChanged: ({ member, view }) => {
        if (view.length > 1 && this.#aloneUntilMs.get(memberNameOf(member)) === Number.POSITIVE_INFINITY)
          this.#aloneUntilMs.set(memberNameOf(member), this.#history.nowMs())
      }
    }
  }

  wasAlone(member: number, atMs: number): boolean {
    return atMs <= (this.#aloneUntilMs.get(`member-${member}`) ?? 0)
  }

  callEnded(call: ClientCall): void {
    if (isWrite(call) && this.wasAlone(call.member, call.beganMs)) this.#writtenAlone.add(versionNameOf(call))
  }

  /** True if the member that wrote this version did not know any other member. */
  isWrittenAlone(read: Pick<ClientCall, 'cache' | 'key' | 'version'>): boolean {
    return this.#writtenAlone.has(versionNameOf(read))
  }
}

function versionNameOf(call: Pick<ClientCall, 'cache' | 'key' | 'version'>): string {
  return `${nameOf(call)} ${call.version}`
}
