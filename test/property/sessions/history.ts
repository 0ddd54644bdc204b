/** Random histories of one user's requests, together with the application and the store that serve them. */
import * as fc from 'fast-check'
import type { Quirks } from '../../integrations/session/simulated-store.ts'

export const PROCESSES = 3
export const MAX_AGE_MS = 100_000
export const CACHE_TTL_MS = 2_000
/** The time between two steps of a history. Each call of a store ends within it, also behind the mesh. */
export const STEP_MS = 100

export interface Setup {
  readonly framework: 'Express' | 'Fastify'
  readonly rolling: boolean
  /** Only Express has this option. */
  readonly resave: boolean
  readonly saveUninitialized: boolean
  readonly maxAgeMs: number | null
  readonly quirks: Quirks
}

export type Action =
  | { readonly does: 'logIn' | 'change' | 'setSameSite' | 'touch' }
  | { readonly does: 'save' | 'reload' | 'regenerate' | 'destroy' }
  | { readonly does: 'setMaxAge'; readonly ms: number | null }
  | { readonly does: 'pause'; readonly ms: number }

export interface Request {
  readonly process: number
  /** It sends the cookie from before the last one that the browser has received, as another tab or a thief does. */
  readonly hasOldCookie: boolean
  readonly actions: readonly Action[]
}

/** One of the open requests takes its next step: it begins, performs an action, or responds. */
export interface Turn {
  readonly request: number
  /** Another request takes its step this much later, while the first one is still in flight. */
  readonly racedAfterMs: number | undefined
}

/** Requests that overlap. When the turns are used up, the first open request takes each step. */
export interface Burst {
  readonly afterMs: number
  readonly requests: readonly Request[]
  readonly turns: readonly Turn[]
}

export interface History {
  readonly setup: Setup
  /** They follow a request that logs in. */
  readonly bursts: readonly Burst[]
}

const mostly = <T>(usual: T, rare: T) =>
  fc.oneof({ weight: 5, arbitrary: fc.constant(usual) }, { weight: 1, arbitrary: fc.constant(rare) })

const setup: fc.Arbitrary<Setup> = fc.record({
  framework: fc.constantFrom('Express', 'Express', 'Fastify'),
  rolling: fc.boolean(),
  resave: fc.boolean(),
  saveUninitialized: fc.boolean(),
  maxAgeMs: mostly(MAX_AGE_MS, null),
  quirks: fc.record({
    touch: fc.constantFrom('expiry', 'expiry', 'unexpired', 'cookie', 'disabled', 'missing'),
    hasCompareAndSet: mostly(true, false),
    // The next step still finds the row, and the one after it does not.
    confirmsEarlyMs: fc.constantFrom(0, 1.5 * STEP_MS),
    ttlMs: fc.constant(MAX_AGE_MS)
  })
})

/** Within the life of a copy, beyond it, and up to more than `maxAge`. */
const pauseMs = fc.constantFrom(0, 0, 0, 0, 0, 300, 300, 1_200, 1_200, 2_500, 2_500, 20_000, 20_000, 65_000, 110_000)

const action: fc.Arbitrary<Action> = fc.oneof(
  { weight: 6, arbitrary: fc.record({ does: fc.constantFrom('change', 'save') }) },
  { weight: 5, arbitrary: fc.record({ does: fc.constantFrom('logIn', 'setSameSite', 'touch', 'reload') }) },
  { weight: 2, arbitrary: fc.record({ does: fc.constantFrom('regenerate', 'destroy') }) },
  {
    weight: 2,
    arbitrary: fc.record({
      does: fc.constant('setMaxAge'),
      ms: fc.constantFrom(10 * MAX_AGE_MS, MAX_AGE_MS, 0.3 * MAX_AGE_MS, null, -MAX_AGE_MS)
    })
  },
  { weight: 1, arbitrary: fc.record({ does: fc.constant('pause'), ms: pauseMs }) }
)

const request: fc.Arbitrary<Request> = fc.record({
  process: fc.nat(PROCESSES - 1),
  hasOldCookie: mostly(false, true),
  actions: fc.oneof(fc.constant([]), fc.array(action, { minLength: 1, maxLength: 4 }))
})

const racedAfterMs = fc.oneof(fc.constant(0), fc.nat(12))

const turn: fc.Arbitrary<Turn> = fc.record({
  request: fc.nat(2),
  racedAfterMs: fc.option(racedAfterMs, { nil: undefined, freq: 2 })
})

const single: fc.Arbitrary<Burst> = fc.record({ afterMs: pauseMs, requests: fc.tuple(request), turns: fc.constant([]) })

const overlapping: fc.Arbitrary<Burst> = fc.record({
  afterMs: pauseMs,
  requests: fc.array(request, { minLength: 2, maxLength: 3 }),
  turns: fc.array(turn, { maxLength: 10 })
})

const requestOf = (process: number, ...actions: Action[]): Request => ({ process, hasOldCookie: false, actions })

/** The user reads for longer than `maxAge`, so the session lives on its extensions alone. Then they do something. */
const longVisit: fc.Arbitrary<Burst[]> = fc
  .array(action, { minLength: 1, maxLength: 3 })
  .map(actions => [
    ...[0, 1].map(process => ({ afterMs: MAX_AGE_MS / 2 + 5_000, requests: [requestOf(process)], turns: [] })),
    { afterMs: 0, requests: [requestOf(2, ...actions)], turns: [] }
  ])

const change = fc.constant<Action>({ does: 'change' })

/** A logout races with the write at the end of another request. */
const racedLogout: fc.Arbitrary<Burst> = fc
  .tuple(fc.constantFrom('regenerate', 'destroy'), fc.oneof(change, change, action), fc.nat(1), racedAfterMs)
  .map(([does, other, first, racedAfterMs]) => ({
    afterMs: 0,
    requests: [requestOf(0, { does }), requestOf(1, other)],
    turns: [
      { request: 0, racedAfterMs: 0 },
      { request: 1, racedAfterMs: undefined },
      { request: first, racedAfterMs }
    ]
  }))

const episode: fc.Arbitrary<Burst | Burst[]> = fc.oneof(
  { weight: 6, arbitrary: single },
  { weight: 3, arbitrary: overlapping },
  { weight: 2, arbitrary: longVisit },
  { weight: 2, arbitrary: racedLogout }
)

export const history: fc.Arbitrary<History> = fc.record({
  setup,
  bursts: fc.array(episode, { minLength: 1, maxLength: 12, size: 'max' }).map(episodes => episodes.flat())
})
