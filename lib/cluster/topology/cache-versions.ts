/**
 * The caches that are declared somewhere in the mesh, and the versions of each (deletes.md T8).
 *
 * During a deploy, two versions of a cache are in use side by side. Their values differ in shape, but come from the same
 * rows. So a change in one version has to reach the values of the other. The primary of a key has all versions of it. It
 * learns of a version from requests and records, and from the members that have declared it:
 *
 *   a cache is declared, or a link is up ─▶ `declared` to the peers ─▶ in use until the last of these members has departed
 *                                                                       └─ and `tombstoneTtl` longer, for splits
 *
 * A member also stores values of caches that only others have declared. It learns their options in the same way.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { Signal } from '../../base/signal.ts'
import { durationMs } from '../../base/units.ts'
import type { RegionMode } from '../../store/region-mode.ts'
import type { Store } from '../../store/store.ts'
import { NAMESPACES_MAX } from '../placement/partitioner.ts'
import type { Links } from '../rpc/links.ts'
import { DECLARED_MAX, type DeclaredCache } from '../rpc/messages.ts'
import type { Outbox } from '../rpc/outbox.ts'
import type { Runtime } from '../rpc/runtime.ts'
import { type CacheCatalog, type CacheDefinition, DEFAULT_LOAD_TIMEOUT } from './cache-definition.ts'
import type { Topology } from './topology.ts'

const NONE: readonly string[] = []
const UNDECLARED_LOAD_MS = durationMs(DEFAULT_LOAD_TIMEOUT, 'loadTimeout')

interface DeclaredVersion {
  /** The present members that have declared it, and how. */
  readonly members: Map<PeerId, DeclaredCache>
  /** The declaration of this member, or else the last one of a present peer. It stays when the last peer departs. */
  cache: DeclaredCache | undefined
  /** Its values can be loaded again. */
  isLoadable: boolean
  /** When the last of its members has departed. */
  departedAtMs: number
}

export interface CacheVersionsDeps extends Pick<Runtime, 'self' | 'clock' | 'tombstoneTtlMs'> {
  readonly topology: Pick<Topology, 'versionsOf' | 'learnVersion' | 'forgetVersion'>
  readonly catalog: CacheCatalog
  readonly links: Links
  readonly outbox: Outbox
}

export class CacheVersions {
  /** A cache was declared for the first time, or with other options for its storage. */
  readonly learned = new Signal<DeclaredCache>()
  readonly #deps: CacheVersionsDeps
  readonly #declared = new Map<string, DeclaredVersion>()
  /** The declarations of departed peers that still have a link. One that refutes its death does not tell them again. */
  readonly #suspended = new Map<PeerId, readonly DeclaredCache[]>()

  constructor(deps: CacheVersionsDeps) {
    this.#deps = deps
    const { self, catalog, links } = deps
    links.up.on(({ peer }) => this.#tell([peer], catalog.definitions()))
    links.down.on(peer => this.#suspended.delete(peer))
    links.listen(['declared'], (peer, { caches }) => this.#heard(peer, caches))
    catalog.declared.on(definition => {
      const told = this.#declared.get(definition.namespace)?.members.get(self)
      const cache = declaredOf(definition)
      this.#heard(self, [cache])
      // An application may declare its cache anew for each request.
      if (JSON.stringify(told) !== JSON.stringify(cache)) this.#tell(links.peers(), [definition])
    })
  }

  /** The other versions of this cache that are known here. Nearly always there are none, and then this is one look-up. */
  othersOf(namespace: string): readonly string[] {
    const versions = this.#deps.topology.versionsOf(namespace)
    return versions.length < 2 ? NONE : versions.filter(version => version !== namespace)
  }

  /** Any member may have values of this version, or load them. */
  isInUse(namespace: string): boolean {
    const version = this.#declared.get(namespace)
    return version !== undefined && !this.#isOver(version)
  }

  /** This version is out of use, and another version of its cache is in use. */
  isReplaced(namespace: string): boolean {
    return !this.isInUse(namespace) && this.othersOf(namespace).some(version => this.isInUse(version))
  }

  /** A member has declared the cache with a loader or a `writer`, in whatever version. */
  isLoadable(namespace: string): boolean {
    return this.#deps.topology.versionsOf(namespace).some(version => this.#declared.get(version)?.isLoadable)
  }

  /** The options that a primary needs, even if only others have declared the cache. Undefined if no member has. */
  declared(namespace: string): DeclaredCache | undefined {
    return this.#declared.get(namespace)?.cache
  }

  /** Whether the values of a cache may lie on a disk. Undefined if no member has declared it. */
  isPersisted(namespace: string): boolean | undefined {
    return this.declared(namespace)?.persist
  }

  /** How much other regions have to do with the cache. Undefined if no member has declared it. */
  regionsOf(namespace: string): RegionMode | undefined {
    return this.declared(namespace)?.regions
  }

  /** The `loadTimeout` of a member. If it has not declared the cache, it uses the default, or lets a peer load. */
  loadTimeoutMs(namespace: string, member = this.#deps.self): number {
    const version = this.#declared.get(namespace)
    const ownMs = version?.members.get(member)?.loadTimeoutMs
    return ownMs ?? Math.max(UNDECLARED_LOAD_MS, version?.cache?.loadTimeoutMs ?? 0)
  }

  /** How long to wait for a load of a member. The load may wait at the gate for as long as it may run. */
  loadWaitMs(namespace: string, member?: PeerId): number {
    return 2 * this.loadTimeoutMs(namespace, member)
  }

  hasWriter(namespace: string, member: PeerId): boolean {
    return this.#declared.get(namespace)?.members.get(member)?.hasWriter === true
  }

  /** The present members whose declaration of this version passes the test. */
  membersThat(namespace: string, test: (cache: DeclaredCache) => boolean): readonly PeerId[] {
    return [...(this.#declared.get(namespace)?.members ?? [])].filter(([, cache]) => test(cache)).map(([id]) => id)
  }

  /** The highest version that a present member has declared. If there is none, it is the given one. */
  newestOf(namespace: string): string {
    const versions = this.#deps.topology.versionsOf(namespace)
    if (versions.length < 2) return namespace
    const present = versions.filter(version => (this.#declared.get(version)?.members.size ?? 0) > 0)
    return present.sort((a, b) => a.localeCompare(b, 'en', { numeric: true })).at(-1) ?? namespace
  }

  /** Each known version costs each clear a tombstone. So one that is out of use and has no record here is forgotten. */
  memberDeparted(peer: PeerId, store: Pick<Store, 'forgetIfEmpty'>): void {
    const nowMs = this.#deps.clock.monotonic()
    if (this.#deps.links.has(peer)) this.#suspended.set(peer, this.#declaredBy(peer))
    for (const [namespace, version] of this.#declared) {
      const hasCounted = version.members.get(peer) === version.cache
      if (version.members.delete(peer) && version.members.size === 0) version.departedAtMs = nowMs
      const remaining = hasCounted ? [...version.members.values()].at(-1) : undefined
      if (remaining !== undefined) this.#learn(version, remaining)
      if (!this.#isOver(version) || !store.forgetIfEmpty(namespace)) continue
      this.#declared.delete(namespace)
      this.#deps.topology.forgetVersion(namespace)
    }
  }

  /** The same process is back. */
  memberReturned(peer: PeerId): void {
    this.#heard(peer, this.#suspended.get(peer) ?? [])
    this.#suspended.delete(peer)
  }

  #declaredBy(peer: PeerId): DeclaredCache[] {
    return [...this.#declared.values()].flatMap(({ members }) => members.get(peer) ?? [])
  }

  #isOver({ members, departedAtMs }: DeclaredVersion): boolean {
    return members.size === 0 && this.#deps.clock.monotonic() - departedAtMs >= this.#deps.tombstoneTtlMs
  }

  #tell(peers: readonly PeerId[], definitions: readonly CacheDefinition[]): void {
    for (let from = 0; from < definitions.length; from += DECLARED_MAX) {
      const caches = definitions.slice(from, from + DECLARED_MAX).map(declaredOf)
      for (const peer of peers) this.#deps.outbox.post(peer, 0, { type: 'declared', caches })
    }
  }

  #heard(member: PeerId, caches: readonly DeclaredCache[]): void {
    for (const cache of caches) {
      const { namespace, hasLoader, hasWriter } = cache
      const isOwn = member === this.#deps.self
      // A peer may send any number of names. The catalog limits those of this member.
      if (!isOwn && !this.#declared.has(namespace) && this.#declared.size >= NAMESPACES_MAX) continue
      const version = this.#declared.get(namespace) ?? newVersion()
      this.#deps.topology.learnVersion(namespace)
      version.members.set(member, cache)
      version.isLoadable ||= hasLoader || hasWriter
      this.#declared.set(namespace, version)
      if (isOwn || this.#deps.catalog.definition(namespace) === undefined) this.#learn(version, cache)
    }
  }

  #learn(version: DeclaredVersion, cache: DeclaredCache): void {
    const known = version.cache
    version.cache = cache
    if (known?.persist !== cache.persist || known.bytesMax !== cache.bytesMax) this.learned.emit(cache)
  }
}

function newVersion(): DeclaredVersion {
  return { members: new Map(), cache: undefined, isLoadable: false, departedAtMs: 0 }
}

function declaredOf(definition: CacheDefinition): DeclaredCache {
  const { namespace, load, writer, merge, filterKeys, persist, bytesMax, regions, backups } = definition
  const { staleWhileRevalidateMs, staleIfErrorMs, refreshAhead, errorBackoffMs, loadTimeoutMs } = definition
  const times = { staleWhileRevalidateMs, staleIfErrorMs, refreshAhead, errorBackoffMs, loadTimeoutMs }
  const functions = { hasLoader: load !== undefined, hasWriter: writer !== undefined, hasMerge: merge !== undefined }
  return { namespace, ...functions, hasFilter: filterKeys > 0, persist, bytesMax, regions, backups, ...times }
}
