/**
 * Runs many commands of one client concurrently, so that they share one request to each member. The replies are sent in
 * the order of the commands.
 *
 *   added ─▶ waits for its keys (`key-order.ts`) ─▶ due ─▶ running ─▶ done ─▶ sent, when all before it are
 *                                                    ▲         │
 *                                                    └─────────┘ the reply of a read does not fit in memory
 *
 * A client that does not read its replies stalls only its own commands. Large replies wait unencoded, and only a few at
 * a time.
 */
import { KeyOrder, type KeyUse } from './key-order.ts'
import { Turns } from './turns.ts'

// At each of the next three limits, a command waits until the pipeline is empty.
/**
 * Maximum number of keys in flight. The size of a value is unknown until it arrives, and more keys hardly save time.
 */
const KEYS_MAX = 256
const COMMANDS_BYTES_MAX = 16 * 1024 ** 2
/** Longest chain of dependent commands. Each takes a round trip, and a closing server has to wait for all of them. */
const DEPTH_MAX = 16
/** Maximum bytes of replies that wait for an earlier one. */
const REPLIES_BYTES_MAX = 16 * 1024 ** 2
/** Keys in flight for all clients. Those with running commands get equal shares, and at least one command each. */
const RUNNING_KEYS_MAX = 2_048
/** The number of clients with running commands. All servers share it, as they share the application's thread. */
let runningClients = 0

/** The resources that a command uses while it is in flight. */
export interface Use extends KeyUse {
  /** Only commands of one group run together. This lets `DEL lock` wait for a `SET` of another key. */
  readonly group: string
  /** The bytes of its arguments. */
  readonly bytes: number
}

export interface Runner<Command, Reply> {
  /** It never throws, because an error is a reply too. Only the promise may fail. */
  run(command: Command): Reply | Promise<Reply>
  /** Undefined if the command must run alone. */
  useOf(command: Command): Use | undefined
  /** The running command waits for another client, perhaps for ever. Such a command runs alone. */
  readonly isBlocked?: boolean
  refusalOf(error: unknown): Reply
  /** The memory that a reply takes while it waits. */
  bytesIn(reply: Reply): number
}

export interface Receiver<Reply> {
  /**
   * While this is true, no reply is sent and no waiting command begins. The receiver calls `advance` when it has
   * capacity again.
   */
  readonly isBehind: boolean
  /** Called before the reply of a read is buffered. False if the replies of other clients leave no capacity for it. */
  mayHold?(bytes: number): boolean
  send(reply: Reply): void
}

/** For a step whose keys are not tracked. It counts as a write, so it is never rerun. */
const NO_KEYS: KeyUse = { keys: [], isWrite: true }

/** A command on its way through the pipeline, or a message of a channel. */
class Step<Command, Reply> {
  readonly command: Command | undefined
  readonly use: KeyUse
  state: 'waiting' | 'due' | 'running' | 'done' = 'waiting'
  reply: Reply | undefined
  replyBytes = 0
  /** The number of steps that it still waits for, and the length of the longest chain of them. */
  awaited = 0
  depth = 0
  /** The steps that wait for it. */
  readonly later: Step<Command, Reply>[] = []

  constructor(command: Command | undefined, use = NO_KEYS) {
    this.command = command
    this.use = use
  }
}

export class Pipeline<Command, Reply> {
  readonly #runner: Runner<Command, Reply>
  readonly #receiver: Receiver<Reply>
  /** All steps whose reply is not sent, in order. */
  readonly #steps: Step<Command, Reply>[] = []
  /** The steps whose keys have become free. */
  readonly #due: Step<Command, Reply>[] = []
  /** Replaced and not cleared, because the old tables of a cleared `Map` keep their steps from being collected. */
  #order: KeyOrder<Step<Command, Reply>> | undefined
  #turns = new Turns()
  /** The group whose commands may join those in flight. Undefined if none may. */
  #openGroup: string | undefined
  #running = 0
  #commandBytes = 0
  #replyBytes = 0
  #isResting = false
  #onEmpty: (() => void) | undefined

  constructor(runner: Runner<Command, Reply>, receiver: Receiver<Reply>) {
    this.#runner = runner
    this.#receiver = receiver
  }

  /** The replies that are not sent yet. */
  get length(): number {
    return this.#steps.length
  }

  get replyBytes(): number {
    return this.#replyBytes
  }

  /** Takes commands until `next` has none. It resolves when the last one is taken, which may not have run yet. */
  async take(next: () => Command | undefined): Promise<void> {
    this.#turns = new Turns()
    for (let command = next(); command !== undefined; command = next()) {
      if (this.#turns.shouldYield) await this.#turns.next()
      if (this.#join(command)) continue
      while (!this.#isEmpty) await this.untilEmpty()
      this.#runFirst(command)
    }
  }

  /** Queues a reply that is already complete, such as a Pub/Sub message. */
  push(reply: Reply): void {
    if (this.#steps.length === 0) return this.#receiver.send(reply)
    const step = new Step<Command, Reply>(undefined)
    this.#steps.push(step)
    this.#end(step, reply)
  }

  /** Resolves when the receiver has all replies. Only one caller may wait. */
  untilEmpty(): Promise<void> {
    return new Promise(resolve => {
      if (this.#isEmpty) resolve()
      else this.#onEmpty = resolve
    })
  }

  get #isEmpty(): boolean {
    return this.#steps.length === 0 && !this.#receiver.isBehind
  }

  /** A command that is answered at once needs no step. */
  #runFirst(command: Command): void {
    const answer = this.#runner.run(command)
    if (answer instanceof Promise) this.#await(this.#add(command, this.#runner.useOf(command)), answer)
    else this.push(answer)
  }

  /** Adds the command to those in flight. Returns false if it cannot run together with them. */
  #join(command: Command): boolean {
    if (this.#openGroup === undefined || this.#receiver.isBehind || !this.#hasCapacityFor(0)) return false
    if ((this.#order?.size ?? 0) * runningClients >= RUNNING_KEYS_MAX) return false
    const use = this.#runner.useOf(command)
    if (use?.group !== this.#openGroup) return false
    const step = this.#add(command, use)
    if (step.awaited === 0) this.#run(step)
    return true
  }

  #add(command: Command, use: Use | undefined): Step<Command, Reply> {
    const step = new Step<Command, Reply>(command, use)
    this.#steps.push(step)
    if (use === undefined) return step
    this.#order ??= new KeyOrder()
    for (const earlier of this.#order.add(step)) {
      if (earlier.state === 'done') continue
      earlier.later.push(step)
      step.awaited++
      step.depth = Math.max(step.depth, earlier.depth + 1)
    }
    this.#commandBytes += use.bytes
    const isFull = this.#order.size >= KEYS_MAX || this.#commandBytes >= COMMANDS_BYTES_MAX || step.depth >= DEPTH_MAX
    this.#openGroup = isFull ? undefined : use.group
    return step
  }

  #run(step: Step<Command, Reply>): void {
    const answer = this.#runner.run(step.command as Command)
    if (answer instanceof Promise) this.#await(step, answer)
    else this.#end(step, answer)
  }

  #await(step: Step<Command, Reply>, answer: Promise<Reply>): void {
    step.state = 'running'
    // A blocked client, such as an idle queue worker, must not shrink the shares of other clients.
    const isCounted = this.#runner.isBlocked !== true
    if (isCounted && this.#running++ === 0) runningClients++
    const onReply = (reply: Reply): void => {
      if (isCounted && --this.#running === 0) runningClients--
      this.#end(step, reply)
      this.advance()
    }
    answer.then(onReply, error => onReply(this.#runner.refusalOf(error)))
  }

  /** Completes a step. A read whose reply does not fit in memory is dropped, and rerun when it is the first step. */
  #end(step: Step<Command, Reply>, reply: Reply): void {
    const bytes = this.#runner.bytesIn(reply)
    const isKept = step.use.isWrite || step === this.#steps[0] || this.#mayHold(bytes)
    step.state = isKept ? 'done' : 'due'
    if (!isKept) return
    step.reply = reply
    step.replyBytes = bytes
    this.#replyBytes += bytes
    for (const later of step.later) {
      if (--later.awaited > 0) continue
      later.state = 'due'
      this.#due.push(later)
    }
  }

  #mayHold(bytes: number): boolean {
    return this.#hasCapacityFor(bytes) && this.#receiver.mayHold?.(bytes) !== false
  }

  #hasCapacityFor(bytes: number): boolean {
    return this.#replyBytes + bytes <= REPLIES_BYTES_MAX
  }

  /** Sends the replies that are ready, and begins the commands that are due. */
  advance(): void {
    this.#sendReady()
    for (let step = this.#takeDue(); step !== undefined; step = this.#takeDue()) {
      this.#run(step)
      this.#sendReady()
      if (this.#turns.shouldYield) void this.#rest()
    }
    if (this.#steps.length === 0) this.#emptied()
  }

  #sendReady(): void {
    for (let first = this.#steps[0]; first?.state === 'done' && !this.#receiver.isBehind; first = this.#steps[0]) {
      this.#steps.shift()
      this.#replyBytes -= first.replyBytes
      this.#receiver.send(first.reply as Reply)
      // `KeyOrder` keeps the step until the pipeline is empty, and must not keep a large reply.
      first.reply = undefined
    }
  }

  /** The first step needs no capacity, because its reply waits for no other one. */
  #takeDue(): Step<Command, Reply> | undefined {
    if (this.#isResting || this.#receiver.isBehind) return undefined
    while (this.#due.length > 0 && this.#hasCapacityFor(0)) {
      const step = this.#due.shift()
      if (step?.state === 'due') return step
    }
    const first = this.#steps[0]
    return first?.state === 'due' ? first : undefined
  }

  /** Yields to the event loop. Commands on local keys would otherwise run back to back without ending the turn. */
  async #rest(): Promise<void> {
    this.#isResting = true
    await this.#turns.next()
    this.#isResting = false
    this.advance()
  }

  #emptied(): void {
    this.#order = undefined
    this.#openGroup = undefined
    this.#commandBytes = 0
    if (this.#receiver.isBehind) return
    this.#onEmpty?.()
    this.#onEmpty = undefined
  }
}

/** Runs the commands that make up a larger one, and passes their replies on in order. */
export async function runAll<Command, Reply>(
  runner: Runner<Command, Reply>,
  commands: Iterable<Command>,
  send: (reply: Reply) => void
): Promise<void> {
  const pipeline = new Pipeline(runner, { isBehind: false, send })
  const rest = commands[Symbol.iterator]()
  await pipeline.take(() => rest.next().value)
  await pipeline.untilEmpty()
}
