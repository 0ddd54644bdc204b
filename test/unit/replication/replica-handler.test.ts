import { expect, it } from 'vitest'
import { ReplicaHandler, type ReplicaHandlerDeps } from '../../../lib/replication/replica-handler.ts'

type Ask = (peer: string, request: object, respond: () => void) => () => void

it('answers one held question in each turn, and none that was withdrawn', () => {
  const handlers = new Map<string, Ask>()
  const turns = [] as (() => void)[]
  const answered = [] as string[]
  const replicaHandler = new ReplicaHandler({
    server: { handle: (type: string, ask: Ask) => handlers.set(type, ask), answer: () => {} },
    clock: { defer: (turn: () => void) => turns.push(turn) },
    topology: { viewHash: () => 1, processesHash: () => 1 }
  } as unknown as ReplicaHandlerDeps)
  replicaHandler.hold()
  const [, withdraw] = ['a', 'b', 'c'].map(peer => handlers.get('ask')?.(peer, {}, () => answered.push(peer)))
  replicaHandler.release()
  expect(answered).toEqual(['a'])
  withdraw?.()
  for (const turn of turns) turn()
  expect(answered).toEqual(['a', 'c'])
})
