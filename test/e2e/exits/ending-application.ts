/**
 * Applications that end in different ways, for `process-end.test.ts`. Each one prints 'ready' when the test may send a
 * signal. It has no IPC channel, because a channel would keep the process alive.
 */
import { once } from 'node:events'
import { writeSync } from 'node:fs'
import { createServer, type Server } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { isMainThread, Worker } from 'node:worker_threads'
import type { Mesh, MeshOptions } from '../../../lib/index.ts'

export interface Application {
  readonly kind: keyof typeof applications
  /** Without any, the process shows how it ends without this package. */
  readonly meshes: readonly MeshOptions[]
  /** Keys to write to each mesh. They have no backup, so only a handover saves those that this process owns. */
  readonly keys?: readonly string[]
  readonly seeds?: readonly string[]
}

/** Long enough for a process without work to begin its leave. A busy machine cannot fail a test because of it. */
const IDLE_MS = 300

const application: Application = JSON.parse(process.argv[2] ?? '')

function print(line: unknown): void {
  writeSync(1, `${line}\n`)
}

async function join(options = application.meshes[0] as MeshOptions): Promise<Mesh> {
  const { createMesh } = await import('../../../lib/index.ts')
  const mesh = await createMesh({ requestTimeout: '60s', ...options })
  if (application.keys !== undefined) {
    await mesh.ready({ members: 2, timeout: '2m' })
    await mesh.cache('plain', { ttl: '1h', backups: 0 }).setMany(application.keys.map(key => [key, `of ${key}`]))
  }
  return mesh
}

function joinAll(): Promise<Mesh[]> {
  return Promise.all(application.meshes.map(options => join(options)))
}

async function serve(): Promise<Server> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  return server
}

/** Its timer does not keep the process alive. So it prints the state of the mesh only if something else does. */
async function idle(mesh: Mesh): Promise<void> {
  await sleep(IDLE_MS, undefined, { ref: false })
  print(mesh.state === 'leaving' || mesh.state === 'left' ? mesh.state : 'still a member')
}

async function untilLeaving(mesh: Mesh): Promise<void> {
  while (mesh.state !== 'leaving') await sleep(1)
}

async function locksOf(mesh: Mesh) {
  const { createLocks } = await import('../../../lib/integrations/lock.ts')
  return createLocks(mesh)
}

const applications = {
  async readme() {
    const mesh = await join()
    const load = (id: string) => {
      print('query')
      return `product ${id}`
    }
    print(await mesh.cache('products', { ttl: '1h', load }).get('42'))
  },
  async script() {
    await joinAll()
    process.exitCode = 3
  },
  async server() {
    await joinAll()
    await serve()
  },
  async closesServer() {
    const server = await serve()
    process.once('SIGTERM', () => server.close())
    await joinAll()
  },
  async exits() {
    await joinAll()
    await serve()
    process.on('SIGTERM', () => process.exit(4))
  },
  async leavesAndExits() {
    const meshes = await joinAll()
    await serve()
    process.on('SIGTERM', async () => {
      await Promise.all(meshes.map(mesh => mesh.leave()))
      process.exit(4)
    })
  },
  /** Like the exit hooks of Prisma, this handler leaves the decision to any other listener. */
  async exitsIfAlone() {
    await applications.server()
    process.once('SIGTERM', async signal => {
      await sleep(20)
      if (process.listenerCount(signal) === 0) process.exit(5)
    })
  },
  async resendsIfAlone() {
    await applications.server()
    process.once('SIGTERM', signal => process.listenerCount(signal) === 0 && process.kill(process.pid, signal))
  },
  /** The test sends a line after the signal. It stands for a request that the load balancer has still sent here. */
  async finishesRequest() {
    const mesh = await join()
    await serve()
    process.stdin.once('data', async () => {
      await sleep(IDLE_MS)
      print(await mesh.cache('pages', { ttl: '1h' }).getOrSet('home', () => 'answered'))
    })
  },
  async signalExit() {
    const { onExit } = await import('signal-exit')
    onExit(() => print('cleaned up'))
    await applications.server()
  },
  async nest() {
    const [{ Module }, { NestFactory }] = await Promise.all([import('@nestjs/common'), import('@nestjs/core')])
    class AppModule {
      onApplicationShutdown(): void {
        print('cleaned up')
      }
    }
    Module({})(AppModule)
    await joinAll()
    const app = await NestFactory.create(AppModule, { logger: false })
    await app.enableShutdownHooks().listen(0, '127.0.0.1')
  },
  async worker() {
    if (isMainThread) await once(new Worker(import.meta.filename, { argv: process.argv.slice(2) }), 'exit')
    else await joinAll()
  },
  async call() {
    const mesh = await join()
    await mesh.cache('slow', { ttl: '1h' }).getOrSet('key', () => idle(mesh).then(() => 'value'))
  },
  async topic() {
    const mesh = await join()
    const stopListening = mesh.topic('news').subscribe(print)
    await idle(mesh)
    stopListening()
  },
  async election() {
    const mesh = await join()
    const leadership = (await locksOf(mesh)).lead('outbox', async () => {})
    await idle(mesh)
    await leadership.stop()
  },
  async cronJob() {
    const mesh = await join()
    await (await locksOf(mesh)).once('tick', () => idle(mesh))
  },
  async protocolServer() {
    const mesh = await join()
    const { serveRedis } = await import('../../../lib/integrations/redis.ts')
    const server = await serveRedis(mesh, { path: `${process.env.TMPDIR}/redis.sock` })
    await idle(mesh)
    await server.close()
  },
  async leavesLater() {
    const mesh = await join()
    await idle(mesh)
    await mesh.leave()
  },
  /** A request is in flight at the signal, and makes further calls during the leave. */
  async request() {
    const mesh = await join()
    const carts = mesh.cache<string>('plain', { ttl: '1h', backups: 0 })
    const render = async () => {
      await untilLeaving(mesh)
      await carts.set('late cart', 'of late cart')
      return carts.get('late cart')
    }
    await serve()
    void mesh.cache('pages', { ttl: '1h' }).getOrSet('home', render).then(print)
  },
  async reportsStart() {
    const { seeds } = await import('../../../lib/index.ts')
    await join({ ...(application.meshes[0] as MeshOptions), discovery: [seeds(application.seeds ?? [])] })
    print('started')
  },
  async reportsLeave() {
    const mesh = await join()
    await serve()
    void untilLeaving(mesh).then(() => print('leaving'))
  }
}

await applications[application.kind]()
if (isMainThread) print('ready')
