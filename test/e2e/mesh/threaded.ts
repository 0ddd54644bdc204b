/** A program with `thread: true` that exits in the way of its argument. It prints what its calls have returned. */
import { EventEmitter, once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { MessageChannel, type MessagePort, type Worker } from 'node:worker_threads'
import { createMesh, dns, type Mesh } from '../../../lib/index.ts'

let worker: Worker | undefined
process.on('worker', started => {
  worker = started
})

function products(mesh: Mesh) {
  return mesh.cache('products', { ttl: '1h', load: (key: string) => `loaded ${key}` })
}

async function start(): Promise<Mesh> {
  const mesh = await createMesh({ name: 'shop', thread: true, log: false })
  await products(mesh).get('a')
  console.log('value')
  return mesh
}

/** The application hears that its thread has joined only when `mayHear` has resolved. */
function delayJoin(thread: Worker, mayHear: () => Promise<unknown>): void {
  const post = thread.postMessage.bind(thread)
  thread.postMessage = (question: { name: string; port: MessagePort }) => {
    if (question.name !== 'join') return post(question, [question.port])
    const { port1, port2 } = new MessageChannel()
    void once(port1, 'message').then(async ([answer]) => {
      await mayHear()
      question.port.postMessage(answer)
    })
    post({ ...question, port: port2 }, [port2])
  }
}

const cases: Record<string, () => Promise<unknown>> = {
  exit: async () => {
    await start()
    process.exit(3)
  },
  throw: async () => {
    await start()
    throw new Error('an error of the application')
  },
  leave: async () => {
    const mesh = await start()
    await mesh.leave()
    console.log(mesh.state)
  },
  write: async () => {
    const mesh = await createMesh({ name: 'shop', thread: true, log: false })
    await products(mesh).set('a', 'pen')
    console.log(await products(mesh).get('a'))
    await mesh.leave()
  },
  'taken port': async () => {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    const address = server.address()
    const port = typeof address === 'object' ? address?.port : undefined
    const made = createMesh({ name: 'shop', thread: true, listen: `127.0.0.1:${port}` })
    console.log(await made.catch((error: { code: string }) => error.code))
    server.close()
  },
  /** Nobody answers at the announced host, as with a container whose ports are not all published. */
  announce: async () => {
    const announce = ['127.0.0.2:1']
    const mesh = await createMesh({ name: 'shop', thread: true, announce, discovery: [() => []], log: false })
    console.log(
      mesh.members
        .map(({ name, addresses }) => `${name} at ${addresses}`)
        .sort()
        .join(', ')
    )
    await mesh.leave()
  },
  /** A whole discovery round sees the member of the thread before the start is over. Then an address stops answering. */
  alone: async () => {
    const rounds = new EventEmitter()
    const addresses: string[] = []
    const find = (): string[] => {
      rounds.emit('round')
      return addresses
    }
    process.once('worker', thread => delayJoin(thread, () => once(rounds, 'round').then(() => once(rounds, 'round'))))
    // The thread makes the last source again. Its answer depends on the machine, and is not needed.
    const discovery = [{ name: 'late', find }, dns('localhost', { port: 1 })]
    const mesh = await createMesh({ name: 'shop', thread: true, discovery, log: false })
    const codes: string[] = []
    mesh.on('warning', ({ code }) => codes.push(code))
    addresses.push('127.0.0.1:1')
    // Waiting for a round of discovery is no work that keeps a process alive.
    const keepAlive = setInterval(() => {}, 60_000)
    for (let i = 0; i < 5 && !codes.includes('CACHEMESH_ALONE'); i++) await once(rounds, 'round')
    clearInterval(keepAlive)
    console.log(codes.join())
    await mesh.leave()
  },
  /** Another process that starts at the same time listens only after the application has looked for it. */
  function: async () => {
    let hasThread = false
    let dials = 0
    const other = createServer(socket => {
      if (hasThread) dials++
      socket.destroy()
    }).listen(0, '127.0.0.1')
    await once(other, 'listening')
    const address = `127.0.0.1:${(other.address() as AddressInfo).port}`
    process.once('worker', thread => {
      const post = thread.postMessage.bind(thread)
      thread.postMessage = (...question) => {
        hasThread = true
        post(...question)
      }
    })
    const discovery = [() => (hasThread ? [] : [address])]
    const mesh = await createMesh({ name: 'shop', thread: true, discovery, log: false })
    console.log(dials > 0 ? 'dialled' : 'not dialled')
    await mesh.leave()
    other.close()
  },
  /** The second process in the same folder finds what the first one has written. */
  persist: async () => {
    const mesh = await createMesh({ name: 'shop', thread: true, persist: process.env.TMPDIR, log: false })
    const carts = mesh.cache<string>('carts', { ttl: '1h' })
    console.log(`found ${await carts.get('a')}`)
    await carts.set('a', 'pen')
    await mesh.leave()
  },
  crash: async () => {
    const mesh = await createMesh({ name: 'shop', thread: true, log: false })
    const cache = products(mesh)
    const before = await cache.get('a')
    const warned = new Promise(resolve => mesh.on('warning', ({ code }) => resolve(code)))
    await worker?.terminate()
    const warning = await warned
    const after = await cache.get('b')
    const write = await cache.set('c', 'c').catch(({ code }) => code)
    const { live, ready } = mesh.health()
    await mesh.leave()
    console.log(JSON.stringify({ before, after, write, warning, live: live.ok, ready: ready.ok, state: mesh.state }))
  }
}

await cases[process.argv[2] ?? '']?.()
