/** Plays a history behind the mesh, and looks for a play against the store alone that has the same outcome. */
import { vi } from 'vitest'
import { BehindMesh } from './behind-mesh.ts'
import type { History } from './history.ts'
import { type Facts, play, type Step } from './play.ts'
import { EXPIRY_TOLERANCE_MS, StoreAlone } from './store-alone.ts'

const PLAYS_MAX = 2_000

interface Difference {
  readonly stepIndex: number
  readonly lines: readonly string[]
}

/** Throws if the two sides differ. Returns how many of the steps it has compared. */
export async function compare(history: History): Promise<{ steps: number; comparedSteps: number }> {
  const side = await BehindMesh.start(history.setup)
  const steps = await Array.fromAsync(play(history, side))
  if (side.warnings.length > 0) throw new Error(`The mesh has warned: ${side.warnings.join('\n')}`)
  let furthest: Difference = { stepIndex: -1, lines: [] }
  const choices = new Choices()
  for (let plays = 0; plays < PLAYS_MAX; plays++) {
    const outcome = await playAlone(history, steps, choices)
    // A spy keeps each of its calls.
    vi.mocked(Date.now).mockClear()
    if (typeof outcome === 'number') return { steps: steps.length, comparedSteps: outcome }
    if (outcome.stepIndex > furthest.stepIndex) furthest = outcome
    if (!choices.advance()) break
  }
  const titles = steps.slice(0, furthest.stepIndex + 1).map(({ title }) => title)
  throw new Error(`The store alone differs after these steps:\n  ${titles.join('\n  ')}\n${furthest.lines.join('\n')}`)
}

/** Returns the first difference, or else the number of steps that it has compared. */
async function playAlone(
  history: History,
  behindMesh: readonly Step[],
  choices: Choices
): Promise<Difference | number> {
  let stepIndex = 0
  let before: Facts = {}
  for await (const { facts } of play(history, new StoreAlone(history.setup, () => choices.next()))) {
    const lines = differences(facts, behindMesh[stepIndex]?.facts ?? {})
    // One side may have ended the session already, and from here on the two histories have nothing in common.
    if (lines.length > 0) return isAboutToExpire(before) || isAboutToExpire(facts) ? stepIndex : { stepIndex, lines }
    before = facts
    stepIndex++
  }
  return stepIndex
}

function differences(alone: Facts, behindMesh: Facts): string[] {
  return Object.keys({ ...alone, ...behindMesh })
    .filter(name => !isAlike(alone[name], behindMesh[name]))
    .map(name => `${name}\n  alone: ${alone[name]}\n  mesh:  ${behindMesh[name]}`)
}

function isAlike(one: unknown, other: unknown): boolean {
  return typeof one === 'number' && typeof other === 'number' ? isNear(one - other) : one === other
}

function isAboutToExpire(facts: Facts): boolean {
  return Object.values(facts).some(fact => typeof fact === 'number' && isNear(fact))
}

function isNear(ms: number): boolean {
  return Math.abs(ms) <= EXPIRY_TOLERANCE_MS
}

/** Enumerates the sequences of choices depth first. A play ends at its first difference, which prunes the search. */
class Choices {
  #made: boolean[] = []
  #used = 0

  next(): boolean {
    this.#made[this.#used] ??= false
    return this.#made[this.#used++] as boolean
  }

  /** Returns false when all sequences have been tried. */
  advance(): boolean {
    const last = this.#made.lastIndexOf(false)
    this.#made = [...this.#made.slice(0, last), true]
    this.#used = 0
    return last >= 0
  }
}
