/** `npm run test:kubernetes`: plays the stories against the program and the manifests of the guide. See `README.md`. */
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { mkdirSync, mkdtempDisposableSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { manifestsOf, writeImageFolder } from './guide.ts'
import { Namespace } from './namespace.ts'
import { PODS, STORIES, type Story } from './stories.ts'
import { KEYS, Traffic } from './traffic.ts'

const DATABASE = 'cachemesh_stories'
/** Traffic goes on for this long after each story, because damage may show late. */
const AFTERMATH_MS = 3_000
const USAGE = `Usage: npm run test:kubernetes -- --context NAME --database URL --image-command COMMAND [STORY…]
The stories: ${Object.keys(STORIES).join(', ')}. See test/kubernetes/README.md.`

function parseOptions() {
  const text = { type: 'string' } as const
  const options = { context: text, database: text, 'image-command': text }
  const { values, positionals } = parseArgs({ options, allowPositionals: true })
  const { context, database, 'image-command': imageCommand } = values
  if (!context)
    throw new Error('Expected --context. The stories drain a node, so name a cluster that is meant for tests.')
  if (!database || !URL.canParse(database)) throw new Error('Expected --database to be the URL of a PostgreSQL server.')
  if (!imageCommand) throw new Error('Expected --image-command, which gets a tag as $1 and a folder as $2.')
  const unknown = positionals.find(name => !Object.hasOwn(STORIES, name))
  if (unknown !== undefined) throw new Error(`Expected the name of a story, got '${unknown}'.`)
  const stories = Object.entries(STORIES).filter(([name]) => positionals.length === 0 || positionals.includes(name))
  return { context, database, imageCommand, stories }
}

async function startBackend(namespace: Namespace, serverUrl: string): Promise<void> {
  const { securityContext, containers } = manifestsOf('Deployment')[0].spec.template.spec
  const container = {
    name: 'backend',
    image: containers[0].image,
    securityContext: containers[0].securityContext,
    command: ['node', 'backend.ts'],
    env: Object.entries({ SERVER_URL: serverUrl, DATABASE, KEYS }).map(([name, value]) => ({
      name,
      value: `${value}`
    })),
    readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 }
  }
  const metadata = { name: 'backend', labels: { app: 'backend' } }
  const spec = { securityContext, containers: [container], terminationGracePeriodSeconds: 1 }
  await namespace.apply(
    { apiVersion: 'v1', kind: 'Pod', metadata, spec },
    { apiVersion: 'v1', kind: 'Service', metadata, spec: { clusterIP: 'None', selector: metadata.labels } }
  )
  await namespace.kubectl('wait --for=condition=Ready pod/backend --timeout=60s')
  const relayed = Object.assign(new URL(`/${DATABASE}`, serverUrl), { host: 'backend:5432' })
  await namespace.setSecret('shop-db', { url: relayed.href })
}

async function startShop(namespace: Namespace): Promise<void> {
  await namespace.setSecret('shop-mesh', { secret: randomUUID() })
  await namespace.apply(...manifestsOf('Service', 'PodDisruptionBudget', 'Deployment'))
  await namespace.settle(PODS)
}

/** Prints one line with the counts, and one for each fault. Returns whether the story has passed. */
async function play(namespace: Namespace, name: string, story: Story): Promise<boolean> {
  const beganMs = performance.now()
  const traffic = new Traffic(namespace)
  const faults: string[] = []
  await story.prepare?.(namespace)
  await traffic.fill()
  traffic.start()
  await story.play(namespace, traffic).catch((error: Error) => faults.push(error.message))
  await sleep(AFTERMATH_MS)
  await traffic.stop()
  const lostWrites = await traffic.countLostWrites()
  const { requests, failures, staleReads } = traffic
  const unexpected = failures.filter(message => !story.allowedFailure || !message.includes(story.allowedFailure))
  for (const [message, same] of Map.groupBy(unexpected, String)) faults.push(`${same.length} times: ${message}`)
  const hasPassed = faults.length + staleReads + lostWrites === 0
  const counts = `${requests} requests, ${failures.length} failed, ${staleReads} stale reads, ${lostWrites} lost writes`
  console.log(`${hasPassed ? 'passed' : 'FAILED'} ${name}: ${counts}, ${secondsSince(beganMs)} s`)
  for (const fault of faults) console.log(`  ${fault}`)
  if (!hasPassed) console.log(await namespace.kubectl('logs --selector app=shop --prefix --tail=10 --ignore-errors'))
  return hasPassed
}

function secondsSince(beganMs: number): number {
  return Math.round((performance.now() - beganMs) / 1_000)
}

async function main(): Promise<void> {
  const { context, database, imageCommand, stories } = parseOptions()
  using folder = mkdtempDisposableSync(join(tmpdir(), 'cachemesh-kubernetes-'))
  const namespace = new Namespace(context, join(folder.path, 'proxy.sock'))
  await namespace.kubectl('version')
  const image = join(folder.path, 'image')
  mkdirSync(image)
  writeImageFolder(image)
  const tag = manifestsOf('Deployment')[0].spec.template.spec.containers[0].image
  execFileSync('sh', ['-c', imageCommand, 'sh', tag, image], { stdio: 'inherit' })
  console.log(`The namespace is ${namespace.name}. If you interrupt this run, delete it.`)
  try {
    await namespace.create()
    await startBackend(namespace, database)
    await startShop(namespace)
    let passed = 0
    for (const [name, story] of stories) if (await play(namespace, name, story)) passed++
    console.log(`${secondsSince(0)} s\n${passed} passed, ${stories.length - passed} failed`)
    process.exitCode = passed === stories.length ? 0 : 1
  } finally {
    await namespace.remove()
  }
}

await main().catch((error: Error) => {
  console.error(`${error.message}\n${USAGE}`)
  process.exitCode = 2
})
