/**
 * The member of an application whose keys have a thread of their own (`thread: true`):
 *
 *     application                         thread (`data-thread.ts`)
 *     Mesh, Cache, loaders, near copies   keys and backups
 *     member of weight 0   ── a link ──   member
 *                          ◀─ mailbox ──
 *
 * Both are ordinary members, except that the thread confirms the invalidations of near copies (`mailbox.ts`). This
 * class presents them to the application as one: they start and leave together, and their health is combined.
 */
import { callTimeoutMs } from '../../api/call-options.ts'
import { type Health, type HealthCheck, healthOfBoth } from '../../api/health.ts'
import type { Mesh, ReadyOptions } from '../../api/mesh.ts'
import type { MeshSettings } from '../../api/mesh-options.ts'
import { unlessAborted, waitUntil } from '../../base/async.ts'
import type { LeaveResult, Rebalanced } from '../../base/observe/stats.ts'
import type { DiscoverySource, Remake } from '../../base/ports/discovery.ts'
import { isDebugEnabled } from '../../base/ports/runtime.ts'
import type { Thread } from '../../base/ports/thread.ts'
import type { Address, PeerId } from '../../base/ports/transport.ts'
import { errorText } from '../../base/thrown.ts'
import type { WitnessAnswer, WitnessExchange } from '../../cluster/witness/witness-client.ts'
import type { Ports } from '../../member/build-context.ts'
import type { MakeFeature } from '../../member/build-member.ts'
import type { LeaveTime } from '../../member/leave.ts'
import { LocalMember } from '../../member/local-member.ts'
import { type Mailbox, MailboxReader } from './mailbox.ts'

/** The minimum time that this member gets to finish its calls, even if the handoff has used up the deadline. */
const LEAVE_MS_MIN = 50
/** The thread closes its links within this time after its deadline. */
const CLOSE_MS_MAX = 3_000
/** The thread reports twice a second. It counts as hung after this many consecutive checks without a report. */
const SILENT_CHECKS_MAX = 5
const CHECK_EVERY_MS = 1_000
const VOTERS_MS_MAX = 1_000
const NOTHING: Rebalanced = { partitions: 0, records: 0, bytes: 0 }
const FINE: HealthCheck = { ok: true, reasons: [] }
const HANGS: HealthCheck = {
  ok: false,
  reasons: ['The thread with the keys does not answer. Restart this process if that lasts.']
}

/** The requests that the application sends to the thread. */
export type ThreadAnswers = {
  /**
   * Creates the thread's member. `application` has the addresses of the application's member. The discovery `sources`
   * of this package are recreated in the thread. Custom ones cannot be passed to a thread, so `named` has the addresses
   * that the application has discovered.
   */
  make(init: {
    readonly settings: Omit<MeshSettings, 'log' | 'classes' | 'sources' | 'regions' | 'witness'>
    readonly sources: readonly Remake[]
    readonly regions: readonly (readonly [string, readonly Remake[]])[]
    readonly application: readonly Address[]
    readonly named: readonly Address[]
    readonly mailbox: Mailbox
    readonly hasWitness: boolean
    /** The application's logger accepts debug lines. */
    readonly logsDebug: boolean
  }): Promise<PeerId>
  join(options: undefined): Promise<{ readonly health: Health; readonly hasQuorum: boolean }>
  ready(options: ReadyOptions): Promise<void>
  leave(time: LeaveTime): Promise<LeaveResult>
  /** The result of the thread's `witnessExchange`. Undefined if it has failed. */
  witnessAnswered(answer: WitnessAnswer | undefined): Promise<void>
}

export interface ThreadMessage {
  readonly health?: Health
  readonly held?: Rebalanced
  /** The near copies of the application may use the rest of `memory`. */
  readonly storeBytes?: number
  /** The mailbox has new messages. */
  readonly hasMail?: boolean
  /** The thread votes for the process, but only the application has the witness and its connection. */
  readonly witnessExchange?: WitnessExchange
  readonly line?: { readonly level: 'debug' | 'warn' | 'error'; readonly fields: object; readonly message: string }
}

export class ThreadedMember extends LocalMember {
  readonly #thread: Thread<ThreadAnswers>
  readonly #mailboxReader = new MailboxReader(this.modules)
  /** Undefined until the thread has joined, and after it has left. */
  #threadHealth: Health | undefined
  #threadHeld = NOTHING
  #silentChecks = 0
  #isLeaving = false

  constructor(ports: Ports, settings: MeshSettings, features: readonly MakeFeature[], thread: Thread<ThreadAnswers>) {
    super(ports, settings, features)
    this.#thread = thread
    void thread.ended.then(reason => this.#threadEnded(reason))
    this.modules.catalog.declared.on(({ name, merge }) => {
      if (merge === undefined) return
      const message = `the cache '${name}' has the option merge, and a thread with keys (thread: true) does not have it. The guide about busy applications says what to do.`
      this.warn('CACHEMESH_THREAD', message)
    })
  }

  /** The thread finds the mesh through this member. It also announces itself, because this one may be busy later. */
  async startThread({
    log: _,
    classes: _classes,
    sources: all,
    regions: others,
    witness,
    ...settings
  }: MeshSettings): Promise<void> {
    const remakesOf = (sources: readonly DiscoverySource[]): Remake[] => sources.flatMap(({ remake }) => remake ?? [])
    const sources = remakesOf(all)
    const regions = [...others].map(([region, its]) => [region, remakesOf(its)] as const)
    const { membership } = this.modules
    const application = membership.self.addresses
    const named = membership.discovery.named
    const { mailbox } = this.#mailboxReader
    // The id must be known before the first link. Otherwise the thread would count as another process.
    membership.companion = await this.#thread.request('make', {
      settings,
      sources,
      regions,
      application,
      named,
      mailbox,
      hasWitness: witness !== undefined,
      logsDebug: isDebugEnabled(this.modules.log)
    })
    const { health, hasQuorum } = await this.#thread.request('join', undefined)
    this.#threadHealth = health
    this.#checkLater()
    // The list of voters that gave the thread its quorum may still be on its way here.
    const { clock } = this.modules
    if (witness !== undefined && hasQuorum)
      await waitUntil(clock, clock.monotonic() + VOTERS_MS_MAX, () => this.hasQuorum)
  }

  /**
   * Counts checks instead of elapsed time, because a blocked application reads no reports. The failure detector cannot
   * be used for this, because a busy application may have no link to its thread for a long time.
   */
  #checkLater(): void {
    this.modules.clock.after(CHECK_EVERY_MS, () => {
      this.#silentChecks++
      if (this.#threadHealth !== undefined) this.#checkLater()
    })
  }

  receive(message: ThreadMessage): void {
    const { health = this.#threadHealth, held = this.#threadHeld, storeBytes, hasMail, witnessExchange, line } = message
    this.#silentChecks = 0
    this.#threadHealth = health
    this.#threadHeld = held
    if (storeBytes !== undefined) this.modules.memoryBudget.setThreadStoreBytes(storeBytes)
    if (hasMail) this.#mailboxReader.notified()
    if (line !== undefined) this.modules.log[line.level](line.fields, line.message)
    if (witnessExchange !== undefined) void this.#exchangeForThread(witnessExchange)
  }

  /** The channel logs a failure, and `#threadEnded` reports a thread that can no longer receive the result. */
  async #exchangeForThread(exchange: WitnessExchange): Promise<void> {
    const [result] = await Promise.allSettled([this.modules.witness?.exchange(exchange)])
    const answer = result.status === 'fulfilled' ? result.value : undefined
    await Promise.allSettled([this.#thread.request('witnessAnswered', answer)])
  }

  override get state(): Mesh['state'] {
    return this.#isLeaving && super.state === 'ready' ? 'leaving' : super.state
  }

  protected override get storedBytes(): number {
    return this.#threadHeld.bytes
  }

  override health(): Health {
    const health = super.health()
    if (this.#threadHealth === undefined) return health
    const hangs = this.#threadHealth.live.ok && this.#silentChecks >= SILENT_CHECKS_MAX
    // A thread that hangs still has its keys, so the rest of its last report stays.
    return healthOfBoth(health, hangs ? { ...this.#threadHealth, live: HANGS } : this.#threadHealth)
  }

  override async ready(options: ReadyOptions = {}): Promise<void> {
    const { warm = 0, signal } = options
    // The thread gets milliseconds, because a Temporal.Duration cannot be cloned.
    const keysReady = async (): Promise<void> =>
      warm > 0 ? this.#threadReady({ warm, timeout: callTimeoutMs(options) }) : undefined
    await Promise.all([super.ready(options), unlessAborted(signal, keysReady)])
  }

  /** A leave stops the thread before this member, so a failure during a leave is not reported as a crash. */
  #threadReady(options: ReadyOptions): Promise<void> {
    return this.#thread.request('ready', options).catch((error: unknown) => {
      throw this.#isLeaving ? this.modules.topology.leftError() : error
    })
  }

  /**
   * The thread leaves first, while this member keeps serving its callers through the other data members. If there are
   * none, the order is reversed, because the last calls need the thread.
   */
  override async leaveWithin({ deadlineMs, extraMs }: LeaveTime): Promise<LeaveResult> {
    const { clock, topology } = this.modules
    const untilMs = clock.monotonic() + deadlineMs
    const left = (): LeaveTime => {
      const leftMs = untilMs - clock.monotonic()
      return { deadlineMs: Math.max(LEAVE_MS_MIN, leftMs), extraMs: Math.max(0, extraMs + Math.min(0, leftMs)) }
    }
    this.#isLeaving = true
    // A newcomer counts too, because the thread needs time to hand the keys over.
    const isLast = topology.members().filter(({ weight, nextWeight }) => weight + nextWeight > 0).length < 2
    const before = isLast ? await super.leaveWithin(left()) : undefined
    const handedOver = await this.#threadLeaves(left())
    const own = before ?? (await super.leaveWithin(left()))
    return handedOver ?? { ...own, remaining: this.#reportLoss() }
  }

  /** The thread is the voter, and Node would stop it without running its last steps. */
  override processExits(): void {
    super.processExits()
    if (this.modules.witness !== undefined) this.#thread.exitSync()
  }

  #reportLoss(): LeaveResult['remaining'] {
    const { partitions, records } = this.#threadHeld
    if (records > 0)
      this.warn(
        'CACHEMESH_THREAD',
        `the thread with the keys has crashed or hangs, and has not handed over up to ${records} records: those without a backup are lost`
      )
    return { partitions, records }
  }

  /** Undefined if the thread has crashed, or hangs. Then it hands nothing over. */
  async #threadLeaves(time: LeaveTime): Promise<LeaveResult | undefined> {
    const { clock, log } = this.modules
    const leaving = this.#thread.request('leave', time).catch((err: unknown) => {
      log.warn({ code: 'CACHEMESH_THREAD', err }, `the thread with the keys has failed to leave: ${errorText(err)}`)
      return undefined
    })
    const untilMs = clock.monotonic() + time.deadlineMs + CLOSE_MS_MAX
    // The deadline is extended while the thread keeps reporting, because it is still handing off its records.
    const hangs = (): boolean => clock.monotonic() >= untilMs && this.#silentChecks >= SILENT_CHECKS_MAX
    let isOver = false
    const tooLate = waitUntil(clock, untilMs + time.extraMs, () => isOver || hangs()).then(() => undefined)
    const handedOver = await Promise.race([leaving, tooLate])
    // A thread cannot exit while one of its calls of the disk hangs.
    await Promise.race([this.#thread.stop(), tooLate])
    isOver = true
    this.#threadHealth = undefined
    return handedOver
  }

  #threadEnded({ message }: Error): void {
    if (this.#threadHealth === undefined || this.state !== 'ready') return
    const reason = `${message}. This process has lost its keys, and only uses those of others. Restart it soon.`
    this.#threadHealth = { live: { ok: false, reasons: [reason] }, ready: FINE, safeToStop: FINE }
    this.#threadHeld = NOTHING
    this.modules.log.warn({ code: 'CACHEMESH_THREAD' }, reason)
  }
}
