/** Plays a history step by step, and reports after each step what its requests see and what the store holds. */
import type { SimulatedStore } from '../../integrations/session/simulated-store.ts'
import { type Action, type Burst, type History, PROCESSES, type Request } from './history.ts'
import { OpenRequest, type Session, startProcess, type WebProcess } from './web-process.ts'

/** The next thing that a request does. */
export interface Move {
  readonly request: OpenRequest
  readonly action: Action | { readonly does: 'begin' | 'respond' }
  start(): void
}

/** The store alone, or the store behind the mesh. */
export interface Side {
  readonly store: SimulatedStore
  /** What the framework of this process gets as its store. */
  storeFor(process: number): object
  run(ms: number): Promise<void>
  /** Starts one move, or two that race, and lets `STEP_MS` pass. */
  step(moves: readonly Move[], racedAfterMs: number): Promise<void>
}

/** Each value is a string, which must be equal on both sides, or an expiry in ms from now. */
export type Facts = Record<string, string | number>

export interface Step {
  readonly title: string
  readonly facts: Facts
}

interface Running {
  readonly plan: Request
  readonly request: OpenRequest
  readonly actions: Move['action'][]
}

const LOGIN: Burst = {
  afterMs: 0,
  requests: [{ process: 0, hasOldCookie: false, actions: [{ does: 'logIn' }] }],
  turns: []
}

export async function* play({ setup, bursts }: History, side: Side): AsyncGenerator<Step> {
  let processes: WebProcess[]
  try {
    processes = await Array.fromAsync({ length: PROCESSES }, (_, index) => startProcess(setup, side.storeFor(index)))
  } catch (error) {
    return yield { title: 'the start', facts: { refusal: String(error) } }
  }
  const browser = new Browser(side, processes)
  yield* browser.send(LOGIN, 'r0')
  // Without a cookie, each request would get a new session, and both sides would trivially agree.
  if (!browser.hasCookie) throw new Error('Expected the login to set a cookie, got none.')
  for (const [index, burst] of bursts.entries()) yield* browser.send(burst, `r${index + 1}`)
}

class Browser {
  readonly #side: Side
  readonly #processes: readonly WebProcess[]
  /** All cookies that it has received, the latest last. It sends them even after their expiry. */
  readonly #cookies: string[] = []

  constructor(side: Side, processes: readonly WebProcess[]) {
    this.#side = side
    this.#processes = processes
  }

  get hasCookie(): boolean {
    return this.#cookies.length > 0
  }

  async *send({ afterMs, requests, turns }: Burst, name: string): AsyncGenerator<Step> {
    yield await this.#pause(afterMs)
    let open = requests.map((plan, index): Running => {
      const actions = [{ does: 'begin' } as const, ...plan.actions, { does: 'respond' } as const]
      return { plan, actions, request: new OpenRequest(name + 'abc'[index]) }
    })
    for (let index = 0; open.length > 0; index++) {
      const { request, racedAfterMs } = turns[index] ?? { request: 0 }
      const count = racedAfterMs === undefined ? 1 : Math.min(2, open.length)
      const moves = Array.from({ length: count }, (_, i) =>
        this.#nextMove(open[(request + i) % open.length] as Running)
      )
      await this.#side.step(moves, racedAfterMs ?? 0)
      yield this.#observe(moves)
      for (const { action } of moves) if (action.does === 'pause') yield await this.#pause(action.ms)
      open = open.filter(({ actions }) => actions.length > 0)
    }
  }

  #nextMove({ plan, request, actions }: Running): Move {
    const action = actions.shift() as Move['action']
    const cookie = (plan.hasOldCookie ? this.#cookies.at(-2) : undefined) ?? this.#cookies.at(-1) ?? ''
    const start = (): void => {
      if (action.does === 'begin') request.begin(this.#processes[plan.process] as WebProcess, cookie)
      else if (action.does === 'respond') request.respond()
      else request.perform(action as Action)
    }
    return { request, action, start }
  }

  async #pause(ms: number): Promise<Step> {
    await this.#side.run(ms)
    return { title: `a pause of ${ms} ms`, facts: this.#rows() }
  }

  #observe(moves: readonly Move[]): Step {
    const facts = this.#rows()
    for (const { request, action } of moves) {
      const { name, session, failure = 'no error' } = request
      Object.assign(facts, { [`error of ${name}`]: failure }, factsOf(`session of ${name}`, session))
      if (action.does === 'respond') Object.assign(facts, this.#receive(request))
    }
    return { title: moves.map(({ request, action }) => `${request.name}: ${action.does}`).join(', racing '), facts }
  }

  #receive({ name, status, setCookie = '' }: OpenRequest): Facts {
    const [cookie = ''] = setCookie.split(';')
    const [expiry = '', date] = /; Expires=([^;]*)/.exec(setCookie) ?? []
    const isCleared = cookie.endsWith('=')
    if (cookie !== '' && !isCleared && cookie !== this.#cookies.at(-1)) this.#cookies.push(cookie)
    return {
      [`response to ${name}`]: `${status} ${setCookie.replace(expiry, '').replace(/; Max-Age=[^;]*/, '')}`,
      [`expiry in the response to ${name}`]: isCleared ? 'cleared' : fromNow(date)
    }
  }

  #rows(): Facts {
    const facts: Facts = {}
    for (const [id, { json, expiresAt }] of this.#side.store.rows)
      Object.assign(facts, factsOf(`row ${id}`, JSON.parse(json)), { [`expiry of row ${id}`]: fromNow(expiresAt) })
    return facts
  }
}

function factsOf(subject: string, session: Session | undefined): Facts {
  if (session === undefined) return {}
  return { [subject]: contentOf(session), [`cookie expiry in ${subject}`]: fromNow(session.cookie.expires) }
}

/** The data and the cookie of a session, without its expiry. */
export function contentOf(session: Pick<Session, 'cookie'>): string {
  const { originalMaxAge, sameSite } = session.cookie
  // `express-session` computes `originalMaxAge` anew in each request, so it drifts by milliseconds.
  const cookie = { maxAgeS: originalMaxAge ? Math.round(originalMaxAge / 1_000) : null, sameSite: sameSite ?? null }
  const content = Object.entries({ ...session, cookie }).sort(([a], [b]) => a.localeCompare(b))
  return JSON.stringify(Object.fromEntries(content))
}

function fromNow(time: Date | string | number | null | undefined): number | string {
  return time ? new Date(time).getTime() - Date.now() : 'none'
}
