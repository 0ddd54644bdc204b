import type { MemberFields } from '../../lib/cluster/rpc/messages.ts'

/** The record of a member, as a peer with a link to it sends it. */
export const record = (id: string, over: Partial<MemberFields> = {}): MemberFields => ({
  id,
  instanceId: 1,
  incarnation: 1,
  status: 'alive',
  weight: 1,
  nextWeight: 1,
  joinsSlowly: false,
  placementId: '',
  servesSinceMs: 0,
  zone: '',
  host: 'h',
  pid: 1,
  name: 'h[1]',
  addresses: [`${id}:1`],
  speaks: 1,
  firstHand: true,
  ...over
})
