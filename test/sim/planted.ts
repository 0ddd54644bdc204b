/**
 * Proves that a checker can see: a test plants a bug, and the checker must find it in one of twenty histories. The
 * search counts seeds and not seconds, so a busy machine changes nothing.
 *
 * Nearly each change of the library changes what a seed does. So a test aims its knobs at its bug, until many seeds find
 * it. The search begins at the seed that found it last time. `npm run sim:pin` writes these seeds to `planted-seeds.json`.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { expect } from 'vitest'
import { type Knobs, NO_KNOBS } from './knobs.ts'
import { type Run, runSeed } from './run.ts'

const PINS = new URL('planted-seeds.json', import.meta.url)
const IS_PINNING = process.env.PIN !== undefined
const SEEDS_MAX = IS_PINNING ? 200 : 20

/** The histories have three members with one backup, and only the faults and calls that `knobs` names. */
export function expectFound(promise: RegExp, knobs: Partial<Knobs> = {}): Promise<void> {
  return expectFoundIn(seed => runSeed(seed, { knobs: { ...NO_KNOBS, ...knobs } }), promise)
}

/** A bug may break several promises. In one of the seeds, the expected checker must be the first to object. */
export async function expectFoundIn(play: (seed: number) => Promise<Run>, promise: RegExp): Promise<void> {
  const bug = expect.getState().currentTestName?.split(' > ').at(-1) as string
  const from = pins()[bug] ?? 1
  const otherPromises = new Set<string>()
  for (let seed = from; seed < from + SEEDS_MAX; seed++) {
    const { violation } = await play(seed)
    if (violation === undefined) continue
    if (promise.test(violation.message)) return found(bug, seed)
    otherPromises.add(violation.message.split(':')[0] as string)
  }
  throw new Error(`not found within ${SEEDS_MAX} seeds; found instead: ${[...otherPromises].join(', ') || 'nothing'}`)
}

function pins(): Record<string, number> {
  return JSON.parse(readFileSync(PINS, 'utf8'))
}

function found(bug: string, seed: number): void {
  console.log(`found by seed ${seed}`)
  if (!IS_PINNING) return
  const rows = Object.entries({ ...pins(), [bug]: seed }).filter(([, from]) => from > 1)
  writeFileSync(PINS, `${JSON.stringify(Object.fromEntries(rows.sort()), null, 2)}\n`)
}
