/**
 * The example application in `demo/auction`, started as `npm run example` starts it. All requests go through its load
 * balancer, which takes the three processes in turn. The tests share one run of the example, and depend on their order.
 *
 * @module-tag long
 */
import { type ChildProcessWithoutNullStreams, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { io, type Socket } from 'socket.io-client'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { plainEnv, until } from '../processes.ts'

const ROOT = resolve(import.meta.dirname, '../../..')
const PROGRAM = join(ROOT, 'dist/demo/auction/main.js')
/** PostgreSQL and three processes take minutes to start on a busy machine. */
const START_MS_MAX = 500_000

interface Product {
  readonly priceCents: number
  readonly loadedBy: number
}

interface Auction {
  readonly products: readonly Product[]
  readonly buyer?: string
  readonly servedBy: number
}

const dir = mkdtempSync(join(tmpdir(), 'cachemesh-auction-'))
const sockets: Socket[] = []
let example: ChildProcessWithoutNullStreams
let output = ''
let url = ''

beforeAll(async () => {
  // In a process group of its own, the example can get a Ctrl-C as from a terminal.
  example = spawn(process.execPath, [PROGRAM, '--port', '0'], { env: plainEnv(dir), detached: true })
  for (const stream of [example.stdout, example.stderr]) stream.on('data', text => (output += text))
  await printed('Press Enter to deploy')
  url = all(/open at (\S+)/g).join()
})

afterAll(() => {
  for (const socket of sockets) socket.close()
  if (example.exitCode === null) example.kill('SIGKILL')
  rmSync(dir, { recursive: true, force: true })
})

it('serves its page', async () => {
  expect(await (await fetch(url)).text()).toContain('<h1>Dutch auction</h1>')
})

it('answers in all processes with the values that one of them has loaded', async () => {
  // A tick between the three requests invalidates the values, so it may take several attempts.
  await until('all processes have the same values', async () => {
    const answers = await askEach()
    return new Set(answers.map(({ products }) => JSON.stringify(products))).size === 1
  })
})

it('shows in all processes that the cron job has lowered a price in the database', async () => {
  const before = priceIn(await ask())
  await until('the price has fallen', async () => (await askEach()).every(answer => priceIn(answer) < before))
})

it('knows a login in all processes', async () => {
  expect((await askEach(await logIn('Ada'))).map(({ buyer }) => buyer)).toEqual(['Ada', 'Ada', 'Ada'])
  expect((await buy('1', '')).status).toBe(401)
})

it('shows the new price in all processes once a purchase is answered', async () => {
  const paid = (await (await buy('1', await logIn('Barbara'))).json()) as Product
  for (const answer of await askEach()) expect(priceIn(answer)).toBeGreaterThan(paid.priceCents)
})

it('limits the purchases of a buyer in all processes together', async () => {
  const cookie = await logIn('Charles')
  const responses = await Promise.all(Array.from({ length: 9 }, () => buy('2', cookie)))
  expect(responses.map(({ status }) => status).sort()).toEqual([200, 200, 200, 200, 200, 429, 429, 429, 429])
})

it('tells the Socket.IO clients of all processes of a purchase', async () => {
  sockets.push(...Array.from({ length: 3 }, () => io(url, { transports: ['websocket'], forceNew: true })))
  await expectAllToHearOf('Donald')
})

it('deploys under load without a failed request, a lost session or a repeated tick', async () => {
  const oldPids = all(/Process (\d+) takes requests/g)
  const buyers = Array.from({ length: 12 }, (_, i) => `Buyer ${i}`)
  const cookies = await Promise.all(buyers.map(logIn))
  let isDeployed = false
  const browse = async (buyer: string, i: number): Promise<void> => {
    while (!isDeployed) {
      expect((await ask(cookies[i])).buyer).toBe(buyer)
      await sleep(100)
    }
  }
  const shop = async (): Promise<void> => {
    for (let i = 0; !isDeployed; i++) {
      expect((await buy('3', await logIn(`Guest ${i}`))).status).toBe(200)
      await sleep(100)
    }
  }
  example.stdin.write('\n')
  const deployed = printed('The deploy is complete').finally(() => (isDeployed = true))
  await Promise.all([deployed, shop(), ...buyers.map(browse)])

  expect(all(/Process (\d+) has exited with code 0/g)).toEqual(oldPids)
  const answers = await Promise.all(cookies.map(ask))
  expect(answers.map(({ buyer }) => buyer)).toEqual(buyers)
  await expectAllToHearOf('Edsger')
  await until('a new process runs a tick', () => all(/Process (\d+) lowers/g).some(pid => !oldPids.includes(pid)))
  const ticks = all(/lowers the prices for (\S+)/g)
  expect(ticks).toEqual([...new Set(ticks)])
})

it('stops all its processes at Ctrl-C', async () => {
  process.kill(-(example.pid as number), 'SIGINT')
  // Each child process has the same output, so that closes only when all have exited.
  expect(await once(example, 'close')).toEqual([0, null])
  expect(all(/has exited with (.+)\./g)).toEqual(Array(6).fill('code 0'))
})

it('refuses a port that is no number', () => {
  const { status, stderr } = spawnSync(process.execPath, [PROGRAM, '--port', 'http'], { encoding: 'utf8' })
  expect(stderr).toContain("Expected a port from 0 to 65535, got 'http'.")
  expect(status).toBe(1)
})

it('is quoted exactly on its page', () => {
  const read = (path: string): string => readFileSync(join(ROOT, path), 'utf8')
  const quotes = [...read('demo/auction/README.md').matchAll(/^```typescript\n([\s\S]*?)^```/gm)]
  expect(quotes.length).toBeGreaterThan(5)
  for (const [, quote] of quotes) expect(read('demo/auction/server.ts')).toContain(quote)
})

/** The first group of each match in the output of the example. */
function all(pattern: RegExp): string[] {
  return [...output.matchAll(pattern)].map(match => match[1] as string)
}

async function printed(text: string): Promise<void> {
  await until(`the example prints '${text}'`, () => output.includes(text) || example.exitCode !== null, START_MS_MAX)
  expect(output).toContain(text)
}

async function ask(cookie = ''): Promise<Auction> {
  const response = await fetch(`${url}/auction`, { headers: { cookie } })
  expect(response.status, output).toBe(200)
  return (await response.json()) as Auction
}

async function askEach(cookie = ''): Promise<Auction[]> {
  const answers = [await ask(cookie), await ask(cookie), await ask(cookie)]
  expect(new Set(answers.map(({ servedBy }) => servedBy)).size).toBe(3)
  return answers
}

function priceIn({ products }: Auction): number {
  return (products[0] as Product).priceCents
}

/** Returns the cookie of the new session. */
async function logIn(name: string): Promise<string> {
  const headers = { 'content-type': 'application/json' }
  const response = await fetch(`${url}/login`, { method: 'POST', headers, body: JSON.stringify({ name }) })
  // The cookie arrives with the headers, but the session is stored only before the end of the body.
  expect(await response.json()).toEqual({ buyer: name })
  return response.headers.get('set-cookie')?.split(';')[0] as string
}

function buy(id: string, cookie: string): Promise<Response> {
  return fetch(`${url}/buy/${id}`, { method: 'POST', headers: { cookie } })
}

async function expectAllToHearOf(buyer: string): Promise<void> {
  await until('all clients are connected', () => sockets.every(socket => socket.connected))
  const told = new Set<Socket>()
  for (const socket of sockets) socket.on('sold', sale => sale.buyer === buyer && told.add(socket))
  expect((await buy('4', await logIn(buyer))).status).toBe(200)
  await until(`all clients hear of the purchase of ${buyer}`, () => told.size === sockets.length)
}
