/**
 * The other Socket.IO servers. A request needs their exact number, because it waits for a response from each.
 *
 * Not every member runs a server, so servers announce themselves. An announcement lists the servers that its sender
 * knows, and a server that is missing from the list answers with its own. A server is gone when it says so, or when its
 * member leaves the mesh. So there is no second failure detector that could disagree with the first.
 */
import type { Mesh } from '../../index.ts'

/** Announcements to a new member may be lost until both sides know each other's subscriptions. So they are repeated. */
const RETRY_MS = 100
const RETRIES_MAX = 10
/** The interval after those retries, in case all of them were lost. */
const ANNOUNCE_MS = 5_000

export interface PeersDeps {
  readonly mesh: Mesh
  /** The id of this server. */
  readonly self: string
  announce(known: string[]): void
  onGone(server: string): void
}

export class Peers {
  readonly #deps: PeersDeps
  /** The id of each server, and that of its member. */
  readonly #members = new Map<string, string>()
  #discovered: Promise<void> | undefined
  #endDiscovery: (() => void) | undefined
  #timer: NodeJS.Timeout | undefined

  constructor(deps: PeersDeps) {
    this.#deps = deps
  }

  /** Starts from scratch. Until each member has answered or the retries are used up, `list` waits. */
  discover(): void {
    this.#members.clear()
    if (this.#endDiscovery === undefined)
      this.#discovered = new Promise(resolve => {
        this.#endDiscovery = resolve
      })
    this.announce()
  }

  async list(): Promise<string[]> {
    await this.#discovered
    return [...this.#members.keys()]
  }

  announce(retries = RETRIES_MAX): void {
    this.#deps.announce([...this.#members.keys()])
    const isRetrying = retries > 0 && !this.#knowsAllMembers()
    if (!isRetrying) this.#finishDiscovery()
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.announce(isRetrying ? retries - 1 : 0), isRetrying ? RETRY_MS : ANNOUNCE_MS)
    if (!isRetrying) this.#timer.unref()
  }

  onAnnouncement(server: string, member: string, known: readonly string[]): void {
    const { mesh, self, announce } = this.#deps
    // The last messages of a member may arrive after it has left.
    if (!this.#members.has(server) && !mesh.members.some(({ id }) => id === member)) return
    this.#members.set(server, member)
    if (!known.includes(self)) announce([...this.#members.keys()])
    if (this.#endDiscovery !== undefined && this.#knowsAllMembers()) this.#finishDiscovery()
  }

  remove(server: string): void {
    this.#members.delete(server)
    this.#deps.onGone(server)
  }

  removeMember(member: string): void {
    for (const [server, its] of this.#members) if (its === member) this.remove(server)
  }

  close(): void {
    clearTimeout(this.#timer)
    for (const server of this.#members.keys()) this.remove(server)
    this.#finishDiscovery()
  }

  #knowsAllMembers(): boolean {
    const known = new Set(this.#members.values())
    return this.#deps.mesh.members.every(({ id, self }) => self || known.has(id))
  }

  #finishDiscovery(): void {
    this.#endDiscovery?.()
    this.#endDiscovery = undefined
  }
}
