import type { MessageOf } from '../../../../lib/cluster/rpc/messages.ts'

/** A request for tests that need any one. */
export const READ: MessageOf<'read'> = {
  type: 'read',
  namespace: 'n',
  key: 'sk',
  mode: 'load',
  freshness: 'usual',
  keepsCopy: false,
  needsBytes: true
}
