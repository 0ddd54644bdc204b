/**
 * Runs the updates of one key one after the other in this process. Otherwise only one of them would succeed, and all
 * others would run again.
 */

/** The last work on each key. */
const turns = new Map<string, Promise<unknown>>()

export async function inTurn<T>(name: string, work: () => Promise<T>): Promise<T> {
  const before = turns.get(name)
  const turn = before === undefined ? work() : before.then(work, work)
  turns.set(name, turn)
  try {
    return await turn
  } finally {
    if (turns.get(name) === turn) turns.delete(name)
  }
}
