import { type ClusterResponse, MessageType } from 'socket.io-adapter'
import { expect, it } from 'vitest'
import { Requests } from '../../../lib/integrations/socket.io/requests.ts'

const nsp = '/'
const requestId = 'request'

function countFrom(uid: string, clientCount: number): ClusterResponse {
  return { uid, nsp, type: MessageType.BROADCAST_CLIENT_COUNT, data: { requestId, clientCount } }
}

function ackFrom(uid: string): ClusterResponse {
  return { uid, nsp, type: MessageType.BROADCAST_ACK, data: { requestId, packet: 'ok' } }
}

it('a request gets one response for each server that it has counted, and none of others', async () => {
  const requests = new Requests()
  const responses = [] as ClusterResponse[]
  const data = { requestId, packet: {}, opts: { rooms: [], except: [], flags: { timeout: 600_000 } } }
  const servers = Promise.resolve(['answers', 'crashes'])
  requests.open({ uid: 'self', nsp, type: MessageType.BROADCAST, data }, servers, each => responses.push(each))
  for (const response of [countFrom('new', 1), ackFrom('new'), countFrom('answers', 1), ackFrom('answers')])
    await requests.receive(response.uid, response)
  await requests.skipServer('answers')
  await requests.skipAll()
  expect(responses).toEqual([countFrom('answers', 1), ackFrom('answers'), countFrom('crashes', 0)])
})
