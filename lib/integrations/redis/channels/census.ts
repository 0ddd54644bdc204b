/**
 * Counts the subscribers of all servers of a cache, for `PUBSUB`. Socket.IO uses that to learn how many responses to
 * expect.
 *
 * There is no global list of subscribers, so each count is a scatter-gather. A process with subscribers listens for
 * requests (`Question`), and publishes its counts on a topic that only the requester subscribes to.
 */
import { clearInterval, setInterval } from 'node:timers'
import type { Mesh, Topic } from '../../../index.ts'
import { matcherOf } from '../glob.ts'
import { Refusal } from '../replies.ts'
import type { SubscriptionKind } from '../session.ts'

const QUESTIONS = 'cachemesh/redis pubsub'
/** A process that has not answered within this time is left out. One that has exited is left out at the next check. */
const WAIT_MS_MAX = 2_000
const CHECK_EVERY_MS = 20
/** Maximum size of the names in one answer. They must fit into a message, where a character takes up to two bytes. */
const ANSWER_BYTES_MAX = 7 * 1024 ** 2
const NAME_OVERHEAD_BYTES = 8

/** Requests the counts of the given names, of those that match a pattern, or of all. Names are in Latin-1. */
export interface Question {
  readonly cache: string
  readonly kind: SubscriptionKind
  readonly names?: readonly string[]
  readonly pattern?: Uint8Array
}

/** The number of subscribers by name. Names without any are left out. */
export type Counts = Map<string, number>

/** A server of this process that has subscribers. */
export interface Counted {
  readonly cache: string
  clientsBy(kind: SubscriptionKind): ReadonlyMap<string, ReadonlySet<unknown>>
}

/** The counts are null if they are too many for a message. */
type Answer = readonly [id: number, counts: Counts | null]

const censuses = new WeakMap<Mesh, Census>()

/** All servers of a process share one census, so each process answers once. */
export function censusOf(mesh: Mesh): Census {
  const census = censuses.get(mesh) ?? new Census(mesh)
  censuses.set(mesh, census)
  return census
}

export class Census {
  readonly #mesh: Mesh
  readonly #questions: Topic<readonly [id: number, question: Question]>
  readonly #servers = new Set<Counted>()
  /** The pending requests of this process, by id. Each client has at most one. */
  readonly #open = new Map<number, (member: string, counts: Counts | null) => void>()
  #lastId = 0
  #stopAnswering: (() => void) | undefined
  #stopListening: (() => void) | undefined

  constructor(mesh: Mesh) {
    this.#mesh = mesh
    this.#questions = mesh.topic(QUESTIONS)
  }

  /** Counts the subscribers of this server, until the returned function is called. */
  add(server: Counted): () => void {
    this.#stopAnswering ??= this.#questions.subscribe(([id, question], from) => {
      if (from.self) return
      const counts = this.#countHere(question)
      this.#answersTo(from.id).publish([id, fitsIntoMessage(counts) ? counts : null])
    })
    this.#servers.add(server)
    return () => {
      if (!this.#servers.delete(server) || this.#servers.size > 0) return
      this.#stopAnswering?.()
      this.#stopAnswering = undefined
    }
  }

  async count(question: Question): Promise<Counts> {
    const total = this.#countHere(question)
    for (const counts of await this.#requestCounts(question)) {
      if (counts === null) throw new Refusal('ERR a server has too many channels to list. Ask with a pattern.')
      for (const [name, count] of counts) addTo(total, name, count)
    }
    return total
  }

  async #requestCounts(question: Question): Promise<(Counts | null)[]> {
    const awaited = new Set(this.#others())
    if (awaited.size === 0) return []
    this.#stopListening ??= this.#answersTo(this.#mesh.id).subscribe(([id, counts], from) =>
      this.#open.get(id)?.(from.id, counts)
    )
    const id = ++this.#lastId
    const untilMs = performance.now() + WAIT_MS_MAX
    const answers: (Counts | null)[] = []
    this.#questions.publish([id, question])
    let timer: NodeJS.Timeout | undefined
    await new Promise<void>(resolve => {
      this.#open.set(id, (member, counts) => {
        if (awaited.delete(member)) answers.push(counts)
        if (awaited.size === 0) resolve()
      })
      timer = setInterval(() => {
        if (performance.now() >= untilMs || !this.#others().some(member => awaited.has(member))) resolve()
      }, CHECK_EVERY_MS)
    })
    clearInterval(timer)
    this.#closeRequest(id)
    return answers
  }

  /** The listener ends with the last request, because it would keep the process alive after its server has closed. */
  #closeRequest(id: number): void {
    this.#open.delete(id)
    if (this.#open.size > 0) return
    this.#stopListening?.()
    this.#stopListening = undefined
  }

  #others(): string[] {
    return this.#questions.subscribers().flatMap(({ id, self }) => (self ? [] : [id]))
  }

  #answersTo(member: string): Topic<Answer> {
    return this.#mesh.topic(`${QUESTIONS} ${member}`)
  }

  #countHere({ cache, kind, names, pattern }: Question): Counts {
    const matches = pattern && matcherOf(pattern)
    const counts: Counts = new Map()
    for (const server of this.#servers) {
      if (server.cache !== cache) continue
      const clients = server.clientsBy(kind)
      for (const name of names === undefined ? clients.keys() : new Set(names))
        if (matches?.(Buffer.from(name, 'latin1')) ?? true) addTo(counts, name, clients.get(name)?.size ?? 0)
    }
    return counts
  }
}

function addTo(counts: Counts, name: string, count: number): void {
  if (count > 0) counts.set(name, (counts.get(name) ?? 0) + count)
}

function fitsIntoMessage(counts: Counts): boolean {
  let bytes = 0
  for (const name of counts.keys()) bytes += name.length + NAME_OVERHEAD_BYTES
  return bytes <= ANSWER_BYTES_MAX
}
