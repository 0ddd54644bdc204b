/**
 * Real Socket.IO servers and clients on simulated members, whose time passes in the background.
 *
 * @module-tag long
 */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { Server, type ServerOptions } from 'socket.io'
import { io as connectTo, type ManagerOptions, type Socket } from 'socket.io-client'
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import type { Mesh } from '../../../lib/index.ts'
import { createAdapter } from '../../../lib/integrations/socket.io.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { EVENT_MS_MAX, until } from '../../e2e/processes.ts'

let t: Cluster
let meshes: [Mesh, Mesh, Mesh]

beforeEach(async () => {
  const own = cluster(3, { seed: 1 })
  await own.run('3s')
  t = own
  meshes = own.meshes as typeof meshes
  let isRunning = true
  const running = (async () => {
    while (isRunning) await own.run('20ms').then(() => sleep(1))
  })()
  onTestFinished(() => {
    isRunning = false
    return running
  })
})

function createIo(mesh: Mesh, options: Partial<ServerOptions> = {}): Server {
  const io = new Server(createServer(), { adapter: createAdapter(mesh), ...options })
  // The time of a crashed member stands still, so its server would never finish closing.
  onTestFinished(() => void io.close())
  return io
}

async function startServer(mesh: Mesh, options?: Partial<ServerOptions>): Promise<Server> {
  const io = createIo(mesh, options)
  await once(io.httpServer.listen(0, '127.0.0.1'), 'listening')
  return io
}

async function startThree(options?: Partial<ServerOptions>): Promise<[Server, Server, Server]> {
  const servers = await Promise.all(meshes.map(mesh => startServer(mesh, options)))
  for (const io of servers) await until('the servers know each other', async () => (await countOf(io)) === 3)
  return servers as [Server, Server, Server]
}

function countOf(io: Server): Promise<number> {
  return io.sockets.adapter.serverCount()
}

/** `notes` has the arguments of each event 'note'. */
async function connect(io: Server, path = '/', options: Partial<ManagerOptions> = {}) {
  const { port } = io.httpServer.address() as AddressInfo
  const client = connectTo(`http://127.0.0.1:${port}${path}`, { transports: ['websocket'], forceNew: true, ...options })
  onTestFinished(() => void client.close())
  const notes: unknown[][] = []
  client.on('note', (...args) => notes.push(args))
  await next(client, 'connect')
  return Object.assign(client, { notes })
}

function next(client: Socket, event: string): Promise<unknown> {
  return new Promise(resolve => client.once(event, resolve))
}

/** Resolves when the clients have everything that the server has emitted before. */
async function settle(io: Server, ...clients: Socket[]): Promise<void> {
  const settled = clients.map(client => next(client, 'settled'))
  io.emit('settled')
  await Promise.all(settled)
}

function spyOnWarnings(mesh: Mesh): () => string[] {
  const warn = vi.spyOn(mesh, 'warn')
  return () => warn.mock.calls.map(([code, message]) => `${code} ${message}`)
}

describe('broadcasts', () => {
  it('reach the rooms of all servers, except excluded and local ones', async () => {
    const [a, b, c] = await startThree()
    const ann = await connect(a)
    const bob = await connect(b)
    const cy = await connect(c)
    a.socketsJoin('tea')
    a.in(cy.id as string).socketsLeave('tea')
    a.to('tea').emit('note', 'room')
    a.except('tea').emit('note', 'others')
    a.local.emit('note', 'local')
    await settle(a, bob, cy)
    expect([bob.notes, cy.notes]).toEqual([[['room']], [['others']]])
    await settle(a, ann)
    expect(ann.notes).toContainEqual(['local'])

    a.in(bob.id as string).disconnectSockets()
    expect(await next(bob, 'disconnect')).toBe('io server disconnect')
  })

  it('look the same on every server, with and without binary data', async () => {
    class Price {
      euro = 4
    }
    const [a, b] = await startThree()
    const near = await connect(a)
    const far = await connect(b)
    const plain = [new Price(), new Date(0), { toJSON: () => 'own' }, undefined, { gone: undefined }, NaN, new Map()]
    const view = new Uint16Array([1, 2, 3]).subarray(1)
    const binary = [Buffer.of(1), { view }, new ArrayBuffer(2), { toJSON: () => [Buffer.of(2)] }]
    a.emit('note', ...plain)
    a.emit('note', ...plain, ...binary)
    await settle(a, near, far)
    expect(far.notes).toEqual(near.notes)
    expect(far.notes[0]).toEqual([{ euro: 4 }, '1970-01-01T00:00:00.000Z', 'own', null, {}, null, {}])
    expect(far.notes[1]).toContainEqual({ view: Buffer.of(2, 0, 3, 0) })
  })

  it('arrive in order if a loop emits more messages than a topic queues', async () => {
    const [a, b] = await startThree()
    const bob = await connect(b)
    const numbers = Array.from({ length: 40_000 }, (_, i) => i)
    for (const number of numbers) a.to(number % 100 === 0 ? [] : 'nobody').emit('note', number)
    await settle(a, bob)
    expect(bob.notes.flat()).toEqual(numbers.filter(number => number % 100 === 0))
  })

  it('warn of a payload from a client that cannot be encoded, and go on', async () => {
    const [a, b] = await startThree()
    const warnings = spyOnWarnings(meshes[0])
    const relayed = new Promise(resolve =>
      a.on('connection', socket =>
        socket.on('chat', payload => {
          a.emit('note', payload)
          a.timeout(1).emit('note', payload, resolve)
        })
      )
    )
    const ann = await connect(a)
    const bob = await connect(b)
    ann.io.engine.write(`2["chat",${'['.repeat(100_000)}${']'.repeat(100_000)}]`)
    expect(await relayed).toBeInstanceOf(Error)
    await settle(a, ann, bob)
    expect([ann.notes, bob.notes]).toEqual([[], []])
    expect(warnings()).toContainEqual(expect.stringMatching(/^CACHEMESH_SOCKET_IO_UNSENT .*call stack/))
  })

  it('carry up to 14 MB, and warn of more', async () => {
    const [a, b] = await startThree()
    const warnings = spyOnWarnings(meshes[0])
    const bob = await connect(b)
    for (const bytes of [14_000_000, 1, 13_999_000]) a.emit('note', Buffer.alloc(bytes))
    await settle(a, bob)
    expect(bob.notes.map(([bytes]) => (bytes as Buffer).length)).toEqual([1, 13_999_000])
    expect(warnings()).toEqual([expect.stringContaining('Expected at most 14000000 bytes')])
  })
})

describe('requests', () => {
  it('collect the sockets and the acknowledgements of all servers', async () => {
    const servers = await startThree()
    for (const [i, io] of servers.entries()) {
      io.on('connection', socket => Object.assign(socket.data, { i }))
      io.on('who', (bytes, answer) => answer(i === 1 ? undefined : bytes))
      const client = await connect(io)
      client.on('ask', answer => answer(Buffer.of(i)))
    }
    const [a] = servers
    expect((await a.fetchSockets()).map(({ data }) => data.i).sort()).toEqual([0, 1, 2])
    const acks = await a.timeout(EVENT_MS_MAX).emitWithAck('ask')
    expect(acks.sort(Buffer.compare)).toEqual([Buffer.of(0), Buffer.of(1), Buffer.of(2)])
    expect((await a.serverSideEmitWithAck('who', Buffer.of(7))).sort()).toEqual([Buffer.of(7), undefined])
  })

  it('work in a dynamic namespace that some servers lack', async () => {
    const servers = await startThree({ cleanupEmptyChildNamespaces: true })
    const [a, b] = servers
    for (const io of servers) io.of(/^\/team-\d+$/)
    const bob = await connect(b, '/team-1')
    bob.on('ask', answer => answer('bob'))
    b.of('/team-1').on('who', answer => answer('b'))
    const outsider = await connect(b)

    const team = a.of('/team-1')
    expect((await team.fetchSockets()).map(({ id }) => id)).toEqual([bob.id])
    team.emit('note', 'team')
    expect(await team.timeout(EVENT_MS_MAX).emitWithAck('ask')).toEqual(['bob'])
    expect(await team.serverSideEmitWithAck('who')).toEqual(['b'])
    await settle(a, outsider)
    expect([bob.notes, outsider.notes]).toEqual([[['team']], []])

    bob.close()
    await until('the namespace is removed', () => !b._nsps.has('/team-1'))
    expect(await team.serverSideEmitWithAck('who')).toEqual([])
    expect(await countOf(a)).toBe(3)
  })

  it('count all servers in the first turn of a new one, and no member without a server', async () => {
    const bob = await connect(await startServer(meshes[1]))
    bob.on('ask', answer => answer('bob'))
    const a = createIo(meshes[0])
    const [sockets, acks] = await Promise.all([a.fetchSockets(), a.timeout(EVENT_MS_MAX).emitWithAck('ask')])
    expect([sockets.map(({ id }) => id), acks, await countOf(a)]).toEqual([[bob.id], ['bob'], 2])
  })

  it.for(['closes', 'crashes'])('stop waiting for a server that %s', async how => {
    const a = await startServer(meshes[0])
    const b = await startServer(meshes[1])
    await until('the servers know each other', async () => (await countOf(a)) === 2)
    const asked = new Promise(resolve => b.on('who', resolve))
    const asking = a.serverSideEmitWithAck('who')
    await asked
    if (how === 'closes') await b.close()
    else t.crash(1)
    expect(await asking).toEqual([])
    expect(await countOf(a)).toBe(1)
  })

  it('end without an error if their own server closes', async () => {
    const [a, b] = await startThree()
    const fetched = new Promise(resolve =>
      a.on('connection', socket => socket.on('disconnect', () => resolve(a.fetchSockets())))
    )
    await connect(a)
    const asked = new Promise(resolve => b.on('who', resolve))
    const pending = a.serverSideEmitWithAck('who')
    await asked
    await a.close()
    expect([await fetched, await pending]).toEqual([[], []])
  })
})

describe('clients reconnect', () => {
  /** Connects a WebSocket client and a polling client. */
  async function watchClients(io: Server) {
    const clients = [await connect(io), await connect(io, '/', { transports: ['polling'] })]
    const events = clients.flatMap(client => [next(client, 'disconnect'), next(client, 'connect')])
    return { clients, reconnected: Promise.all(events) }
  }

  it('after a split in which their server has missed a message', async () => {
    const [a, b] = await startThree()
    const warnings = spyOnWarnings(meshes[1])
    const { clients, reconnected } = await watchClients(b)
    t.cut([1], [0, 2])
    await until('each side counts itself', async () => (await countOf(a)) === 2 && (await countOf(b)) === 1)
    a.emit('note', 'missed')
    t.heal()
    await reconnected
    await until('all count all', async () => (await countOf(a)) === 3 && (await countOf(b)) === 3)
    expect(clients.flatMap(({ notes }) => notes)).toEqual([])
    expect(warnings()).toContainEqual(expect.stringMatching(/^CACHEMESH_SOCKET_IO_GAP /))
  })

  it('if another server emits more than its queue holds', async () => {
    const [a, b] = await startThree()
    const { clients, reconnected } = await watchClients(b)
    const megabyte = Buffer.alloc(1024 ** 2)
    for (let i = 0; i < 70; i++) a.to('nobody').emit('note', megabyte)
    await reconnected
    await settle(a, ...clients)
    expect(meshes[0].stats().topicMessagesDroppedTotal).toBeGreaterThan(0)
  })
})

it('a listener that throws costs no other message', async () => {
  const [a, b] = await startThree()
  b.on('first', () => {
    throw new Error('broken listener')
  })
  const second = new Promise(resolve => b.on('second', resolve))
  a.serverSideEmit('first')
  a.serverSideEmit('second', 'arrives')
  expect(await second).toBe('arrives')
})

it('applications with different names do not count each other', async () => {
  await startThree()
  expect(await countOf(createIo(meshes[0], { adapter: createAdapter(meshes[0], { name: 'other' }) }))).toBe(1)
})

it('a server whose member has left warns, and still serves its own clients', async () => {
  const [a] = await startThree()
  const ann = await connect(a)
  const warnings = spyOnWarnings(meshes[0])
  await meshes[0].leave()
  await settle(a, ann)
  expect(warnings()).toContainEqual(expect.stringMatching(/^CACHEMESH_SOCKET_IO_UNSENT /))
})

it('refuses connection state recovery, a second server of one name, and the promise of a mesh', () => {
  const adapter = createAdapter(meshes[0])
  expect(() => new Server({ adapter, connectionStateRecovery: {} })).toThrow('without connectionStateRecovery')
  createIo(meshes[0])
  expect(() => new Server({ adapter })).toThrow("Expected one Socket.IO server for the topic 'socket.io'")
  expect(() => createAdapter(Promise.resolve(meshes[0]) as never)).toThrow('Expected a mesh, got a promise')
})
