/**
 * Gives each decoder its share of the inputs, which depend only on the seed. A decoder fails if it breaks a rule:
 *
 * - It throws only the documented refusal.
 * - It accepts only inputs that pass `judge`.
 * - It does not write to the input.
 * - It allocates no memory for a false length.
 *
 * A whole member must also stay the same when it refuses a frame.
 */
import { AllocationMeter } from './allocation.ts'
import { DECODERS, type Decoder, type Verdict } from './decoders.ts'
import { Dice } from './dice.ts'
import { MemberFiles } from './files.ts'
import { checkAssembly, withoutStacks } from './messages.ts'
import { Victim, watchChanges } from './victim.ts'

/**
 * Smaller allocations do not count. They come from errors, and from code that is compiled again after a full
 * collection. That took 200 KB for a string of 30 bytes. A decoder that trusts a false length allocates megabytes.
 */
const ALLOWANCE_BYTES = 512 * 1024
const MEASURED_AGAIN_MAX = 5
/** With so many bytes of input, there is always a collection in between, and the result is unknown. */
const MEASURED_INPUT_BYTES_MAX = 4 * 1024 ** 2
const SETTLE_EVERY = 1_000
/** A new member replaces the old one after this many inputs. */
const VICTIM_INPUTS = 400
/** The member makes calls of its own after this many inputs. */
const LIVE_EVERY = 25
const GOSSIP_SHARE = 0.3

export interface Tally {
  readonly decoder: string
  readonly inputs: number
  readonly accepted: number
  readonly refused: number
  readonly seconds: number
  readonly failure: { readonly input: Uint8Array; readonly error: Error } | undefined
}

export interface Campaign {
  readonly name: string
  /** The share of all inputs, in relation to the other campaigns. */
  readonly share: number
  /** One input is enough to repeat a failure. Otherwise all inputs before it are needed too. */
  readonly isReplayable: boolean
  run(seed: string, inputs: number): Promise<Tally>
}

export const CAMPAIGNS: readonly Campaign[] = [
  ...DECODERS.map(decoder => ({
    name: decoder.name,
    share: decoder.share,
    isReplayable: true,
    run: (seed: string, inputs: number) => fuzz(decoder, seed, inputs)
  })),
  { name: 'member', share: 4, isReplayable: false, run: fuzzMember },
  { name: 'file', share: 0.1, isReplayable: false, run: fuzzFiles }
]

export async function fuzz(decoder: Decoder, seed: string, inputs: number): Promise<Tally> {
  const dice = new Dice(`${seed}/${decoder.name}`)
  checkAssembly(dice)
  const judge = new Judge(decoder)
  const tally = new Tallying(decoder.name)
  for (let i = 1; i <= inputs; i++) {
    const input = decoder.make(dice)
    if (!tally.count(input, () => withoutStacks(() => judge.judge(input)))) {
      return tally.end(traced(decoder, input))
    }
    if (i % SETTLE_EVERY !== 0 && i !== inputs) continue
    if (!(await tally.settle(input, async () => decoder.settle?.()))) break
  }
  return tally.end()
}

async function fuzzMember(seed: string, inputs: number): Promise<Tally> {
  const dice = new Dice(`${seed}/member`)
  const tally = new Tallying('member')
  const restore = watchChanges()
  try {
    let victim: Victim | undefined
    for (let i = 0; i < inputs; i++) {
      const step = async (): Promise<void> => {
        if (victim === undefined || i % VICTIM_INPUTS === 0) {
          victim = new Victim(`${seed}/${i}`)
          await victim.begin()
        }
        if (i % LIVE_EVERY === 0) await victim.live(dice)
      }
      if (!(await tally.settle(new Uint8Array(), step))) break
      const member = victim as unknown as Victim
      const kind = dice.chance(GOSSIP_SHARE) ? dice.pick(['members', 'invalidations'] as const) : 'frame'
      const bytes = kind === 'frame' ? member.frame(dice) : member.gossip(dice, kind)
      if (!tally.count(bytes, () => (kind === 'frame' ? member.hearFrame(bytes) : member.hearGossip(bytes, kind))))
        break
    }
  } finally {
    restore()
  }
  return tally.end()
}

async function fuzzFiles(seed: string, inputs: number): Promise<Tally> {
  const dice = new Dice(`${seed}/file`)
  const tally = new Tallying('file')
  const files = new MemberFiles()
  try {
    await files.open()
    for (let i = 0; i < inputs; i++) {
      const input = files.make(dice)
      let verdict: Verdict = 'refused'
      const read = async (): Promise<void> => {
        verdict = await files.read(input)
      }
      if (!(await tally.settle(input, read))) break
      tally.count(input, () => verdict)
    }
  } finally {
    files.close()
  }
  return tally.end()
}

/** Repeats one input that was printed with a failure. */
export async function replay(name: string, input: Uint8Array): Promise<Verdict> {
  const decoder = DECODERS.find(each => each.name === name)
  if (decoder === undefined)
    throw new Error(`there is no decoder '${name}' to replay, only ${DECODERS.map(each => each.name).join(', ')}`)
  const verdict = new Judge(decoder).judge(input)
  await decoder.settle?.()
  return verdict
}

class Tallying {
  readonly #decoder: string
  readonly #counts: Record<Verdict, number> = { accepted: 0, refused: 0 }
  readonly #beganMs = performance.now()
  #failure: Tally['failure']

  constructor(decoder: string) {
    this.#decoder = decoder
  }

  /** Returns false after a failure. */
  count(input: Uint8Array, judge: () => Verdict): boolean {
    try {
      this.#counts[judge()]++
    } catch (error) {
      this.#failure = { input, error: asError(error) }
    }
    return this.#failure === undefined
  }

  async settle(input: Uint8Array, work: () => Promise<void>): Promise<boolean> {
    try {
      await work()
    } catch (error) {
      this.#failure = { input, error: asError(error) }
    }
    return this.#failure === undefined
  }

  end(tracedError?: Error): Tally {
    const { accepted, refused } = this.#counts
    const inputs = accepted + refused + (this.#failure === undefined ? 0 : 1)
    const failure = this.#failure && { ...this.#failure, error: tracedError ?? this.#failure.error }
    const seconds = (performance.now() - this.#beganMs) / 1_000
    return { decoder: this.#decoder, inputs, accepted, refused, seconds, failure }
  }
}

class Judge {
  readonly #decoder: Decoder
  readonly #meter = new AllocationMeter()

  constructor(decoder: Decoder) {
    this.#decoder = decoder
  }

  judge(input: Uint8Array): Verdict {
    const before = input.slice()
    let outcome: unknown
    let thrown: { error: unknown } | undefined
    const bytes = this.#meter.bytesOf(() => {
      try {
        outcome = this.#decoder.read(input)
      } catch (error) {
        thrown = { error }
      }
    })
    this.#checkAllocation(input, bytes)
    if (Buffer.compare(before, input) !== 0) throw new Error('the decoder has changed the input')
    if (thrown === undefined) return this.#decoder.judge(outcome, input)
    if (this.#decoder.isRefusal(thrown.error)) return 'refused'
    throw thrown.error
  }

  /** Measures again if the first result is over the limit, because the compiler sometimes allocates too. */
  #checkAllocation(input: Uint8Array, firstBytes: number | undefined): void {
    if (firstBytes === undefined && input.length > MEASURED_INPUT_BYTES_MAX) return
    const limit = this.#decoder.bytesPerByte * input.length + ALLOWANCE_BYTES
    let bytes = firstBytes
    for (let tries = 0; bytes === undefined || bytes > limit; tries++) {
      if (tries === MEASURED_AGAIN_MAX)
        throw new Error(`${bytes ?? 'too many'} bytes were allocated for ${input.length}, at most ${limit} allowed`)
      this.#meter.clean()
      // A full collection may drop compiled code. This call compiles it again, so that the next one can be measured.
      this.#readAgain(input)
      bytes = this.#meter.bytesOf(() => this.#readAgain(input))
    }
  }

  #readAgain(input: Uint8Array): void {
    try {
      this.#decoder.read(input)
    } catch {
      // `judge` looks at the error of the first call.
    }
  }
}

/** Repeats a failure to get its stack trace. */
function traced(decoder: Decoder, input: Uint8Array): Error | undefined {
  try {
    new Judge(decoder).judge(input)
    return undefined
  } catch (error) {
    return asError(error)
  }
}

function asError(thrown: unknown): Error {
  return thrown instanceof Error
    ? thrown
    : new Error(`the decoder threw a value that is not an Error: ${String(thrown)}`)
}
