/**
 * Stores that keep nothing, for two options of libp2p and gossipsub. Nothing in a mesh reads what the default ones keep.
 */
import type { GossipsubOpts } from '@libp2p/gossipsub'
import { NotFoundError } from '@libp2p/interface'
import type { Libp2pOptions } from 'libp2p'

type MessageCache = GossipsubOpts['messageCache']
type Datastore = NonNullable<Libp2pOptions['datastore']>

/**
 * By default, gossipsub keeps each message for several heartbeats, in case a peer requests it. No member does.
 *
 * gossipsub does not export the class, so this object has all its public members.
 */
export const NO_MESSAGES = {
  msgs: new Map(),
  history: [],
  size: 0,
  notValidatedCount: 0,
  msgIdToStrFn: String,
  put: () => true,
  observeDuplicate: () => {},
  get: () => undefined,
  getWithIWantCount: () => null,
  getGossipIDs: () => new Map(),
  validate: () => null,
  remove: () => null,
  shift: () => {}
} satisfies Pick<MessageCache, keyof MessageCache> as unknown as MessageCache

/**
 * By default, libp2p keeps the protocols of every peer that has ever connected, and each new process is a new peer. Only
 * its own dials would read them.
 *
 * The peer store is the only user of the datastore, and calls only these methods.
 */
export const NO_PEERS = {
  put: key => key,
  get: () => Promise.reject(new NotFoundError()),
  delete: () => {},
  query: async function* () {}
} satisfies Partial<Datastore> as unknown as Datastore
