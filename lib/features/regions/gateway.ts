/**
 * Takes in the changes of other regions. The contact passes each part on to the primary in its own region, with the same
 * message. The primary makes the change, and answers when a backup has it. A change that only the primary has would be lost
 * with it, and never sent again. A clear is answered when all data members have it.
 */

import { printOf } from '../../partition/log.ts'
import type { Partitions } from '../../partition/partitions.ts'
import { PARTITIONS } from '../../placement/hash.ts'
import type { PeerId } from '../../ports/transport.ts'
import { CallFailed } from '../../rpc/client.ts'
import type { MessageOf } from '../../rpc/messages.ts'
import { isCopied, type RegionMode } from '../../rpc/region-messages.ts'
import { ALL_CACHES } from '../../store/range-tombstones.ts'
import { ASIDE } from '../../store/record.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import type { Context } from '../../topology/context.ts'
import { type AnswerDeps, mustLoadAlone, readFor } from './ask.ts'
import type { ForeignChange, ForeignChanges } from './foreign-changes.ts'

/** A backup that has nothing by then is full or dead, and nobody waits for it. */
const BACKUP_MS_MAX = 1_000
const NO_VALUE = { type: 'regionValue', value: undefined } as const

type Part = MessageOf<'regionChanges'>['parts'][number]

export interface GatewayDeps extends AnswerDeps, Pick<Context, 'links' | 'timeoutMs' | 'versions'> {
  readonly store: Pick<Store, 'namesIn' | 'isUntold' | 'lastPosition'>
  readonly partitions: Pick<Partitions, 'isCaughtUp' | 'confirm' | 'spreadTombstones'>
  readonly changes: ForeignChanges
  readonly modeOf: (namespace: string) => RegionMode | undefined
  /** Whether this region has heard of all changes in the others, except for one of them. */
  readonly knowsAllBut: (region: string | undefined) => boolean
}

export class Gateway {
  readonly #deps: GatewayDeps

  constructor(deps: GatewayDeps) {
    this.#deps = deps
    const { self, server, client, links, topology, changes, partitions, timeoutMs } = deps
    server.handle('regionChanges', (peer, { region, parts, tombstones }, respond) => {
      for (const tombstone of tombstones) changes.clear(tombstone)
      // A contact that has just started may know no data member yet, and so has told none.
      const isSpread =
        tombstones.length === 0 || (topology.dataMembers().length > 0 && partitions.spreadTombstones(BACKUP_MS_MAX))
      const mayPassOn = links.regionOf(peer) !== undefined
      // After `overloaded`, the other region sends the message again. It would not hear `notPrimary` (`rpc/links.ts`).
      void Promise.all([this.#take(region, parts, mayPassOn), isSpread]).then(([held, isTold]) =>
        respond(isTold ? { type: 'regionChanged', held } : { type: 'overloaded' })
      )
      return undefined
    })
    server.handle('regionRead', (peer, request, respond) => {
      if (mustLoadAlone(deps, request.namespace)) return void respond(NO_VALUE)
      const asker = links.regionOf(peer)
      if (request.mayLoad || deps.knowsAllBut(asker)) return readFor(deps, request, respond)
      // A contact without keys has no link to a third region, but the primary may have one.
      const primary = asker === undefined ? undefined : topology.primaryOfKey(request.namespace, request.key)
      if (primary === undefined || primary === self) respond(NO_VALUE)
      else
        client.begin(primary, request, { timeoutMs }, reply =>
          respond(reply instanceof CallFailed || reply.type !== 'regionValue' ? NO_VALUE : reply)
        )
      return undefined
    })
  }

  /** Whether this region has each part. */
  async #take(region: string, parts: readonly Part[], mayPassOn: boolean): Promise<boolean[]> {
    const { self, topology } = this.#deps
    const places = new Map<PeerId | undefined, number[]>()
    for (const [place, { partition }] of parts.entries()) {
      const primary = partition < PARTITIONS ? topology.primaryOf(partition) : undefined
      places.set(primary, [...(places.get(primary) ?? []), place])
    }
    const held = parts.map(() => false)
    const takeFor = async ([primary, its]: [PeerId | undefined, number[]]): Promise<void> => {
      const own = its.map(place => parts[place] as Part)
      const answers =
        primary === self ? await this.#change(region, own) : mayPassOn ? await this.#passOn(primary, region, own) : []
      for (const [i, place] of its.entries()) held[place] = answers[i] === true
    }
    await Promise.all([...places].map(takeFor))
    return held
  }

  async #passOn(primary: PeerId | undefined, region: string, parts: readonly Part[]): Promise<readonly boolean[]> {
    const { client, timeoutMs } = this.#deps
    const message = { type: 'regionChanges', region, parts, tombstones: [] } as const
    if (primary === undefined) return []
    const reply = await client.ask(primary, message, { timeoutMs })
    return reply instanceof CallFailed || reply.type !== 'regionChanged' ? [] : reply.held
  }

  #change(region: string, parts: readonly Part[]): Promise<boolean[]> {
    const { partitions } = this.#deps
    return Promise.all(
      parts.map(part => (partitions.isCaughtUp(part.partition) ? this.#changePart(region, part) : false))
    )
  }

  /**
   * The other region has forgotten some changes, so these records may be old. Two kinds stay: those that this region has
   * written meanwhile, and the copies that the other region still has. If it has changed such a copy, it tells that.
   */
  #doubtfulIn({ partition, forgotten, prints }: Part): readonly RecordKey[] {
    if (forgotten.length === 0) return []
    const { store, topology, modeOf } = this.#deps
    const namespaces = new Set(forgotten.flatMap(namespace => topology.versionsOf(namespace)))
    const isForgotten = (namespace: string): boolean =>
      namespaces.has(namespace) || (namespaces.has(ALL_CACHES) && modeOf(namespace) !== 'none')
    const held = new Set(prints)
    const isHeldCopy = (name: RecordKey): boolean => isCopied(modeOf(name.namespace)) && held.has(printOf(name))
    return store
      .namesIn(partition, 0)
      .filter(({ namespace, key }) => isForgotten(namespace) && !key.startsWith(ASIDE))
      .filter(({ namespace, key }) => !store.isUntold(namespace, key) && !isHeldCopy({ namespace, key }))
  }

  #changePart(region: string, part: Part): Promise<boolean> {
    const { store, partitions, changes: foreign, meshClock } = this.#deps
    const { partition, changes } = part
    const unknown = { stamp: meshClock.stamp(), value: undefined }
    let backups = 0
    let isHeld = true
    const make = (change: ForeignChange): void => {
      const needed = foreign.make(change, region)
      isHeld &&= needed !== undefined
      backups = Math.max(backups, needed ?? 0)
    }
    for (const { namespace, key } of this.#doubtfulIn(part)) make({ ...unknown, namespace, key })
    for (const change of changes) make(change)
    if (!isHeld) return Promise.resolve(false)
    foreign.accepted(partition, region)
    const write = { namespace: '', key: '', backups, backupAcks: 1, position: store.lastPosition(partition) }
    return new Promise(resolve =>
      partitions.confirm(
        partition,
        write,
        BACKUP_MS_MAX,
        ({ end }) => resolve(end !== 'moved'),
        () => {}
      )
    )
  }
}
