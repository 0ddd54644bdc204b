/**
 * `serveRedis` gives the same replies as a real server. Both get the same random commands, good and bad ones. Only the
 * differences in the guide are allowed.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'
import { Dice } from '../../property/fuzz/dice.ts'
import { isListening, until } from '../processes.ts'
import { RedisClient } from './redis-client.ts'
import { type Difference, differenceOf, isKnown, type Line, randomLine } from './redis-lines.ts'

const BATCH = 50
const PROGRAM = '/usr/bin/redis-server'
const WITHOUT = `there is no ${PROGRAM}: install the package redis-server`
const CLEAN: readonly Line[] = [['DISCARD'], ['SELECT', '0'], ['FLUSHALL']]

it.for(['2', '3'])('serveRedis gives the replies of Redis in version %s of its protocol', async (version, { skip }) => {
  skip(!existsSync(PROGRAM), WITHOUT)
  await compare(`short ${version}`, 10_000, version)
})

it('serveRedis gives the replies of Redis to 100,000 commands', { tags: ['long'] }, async ({ skip }) => {
  skip(!existsSync(PROGRAM), WITHOUT)
  await compare('long', 100_000, '2')
})

it('a HyperLogLog has the counts of Redis at each size, and each server reads that of the other', {
  tags: ['long']
}, async ({ skip }) => {
  skip(!existsSync(PROGRAM), WITHOUT)
  const [real, own] = await bothServers()
  const dice = new Dice('hyperloglog')
  const element = (): string => String.fromCharCode(...Array.from({ length: dice.below(30) }, () => dice.below(256)))
  for (const size of [0, 1, 10, 100, 1_000, 1_000, 10_000, 50_000]) {
    const lines = [
      ['PFADD', 'visits', ...Array.from({ length: size }, element)],
      ['PFCOUNT', 'visits']
    ]
    const [expected, actual] = await Promise.all([real.ask(lines), own.ask(lines)])
    expect(actual).toEqual(expected)
    for (const [from, to] of [
      [real, own],
      [own, real]
    ] as const) {
      const [bytes] = await from.ask([['GET', 'visits']])
      const copied = await to.ask([
        ['SET', 'copy', String(bytes).slice(1)],
        ['PFCOUNT', 'copy'],
        ['PFCOUNT', 'copy', 'visits']
      ])
      expect(copied).toEqual(['+OK', expected[1], expected[1]])
    }
  }
})

async function compare(seed: string, count: number, version: string): Promise<void> {
  const [real, own] = await bothServers()
  await Promise.all([real, own].map(client => client.ask([['HELLO', version]])))
  const dice = new Dice(seed)
  let compared = 0
  let known = 0
  while (compared < count) {
    const lines = Array.from({ length: BATCH }, () => randomLine(dice))
    const [expected, actual] = await Promise.all([real.ask(lines), own.ask(lines)])
    const differences = lines.map((line, i) => differenceOf(line, expected[i], actual[i]))
    const first = differences.findIndex(difference => difference !== undefined)
    compared += first === -1 ? BATCH : first
    if (first === -1) continue
    const [wanted, got] = differences[first] as Difference
    const history = lines.slice(0, first + 1).map(line => JSON.stringify(line))
    if (!isKnown([wanted, got])) expect(got, `seed ${seed}, after ${compared}:\n${history.join('\n')}`).toEqual(wanted)
    known++
    // The values differ from now on, so both begin again.
    await Promise.all([real.ask(CLEAN), own.ask(CLEAN)])
  }
  console.log(`${compared} replies are equal, and ${known} differ as the guide says`)
}

function bothServers(): Promise<[real: RedisClient, own: RedisClient]> {
  const folder = mkdtempSync(join(tmpdir(), 'cachemesh-replies-'))
  return Promise.all([realServer(join(folder, 'real.sock')), ownServer(join(folder, 'server.sock'))])
}

async function realServer(path: string): Promise<RedisClient> {
  // Redis checks the timeouts of blocked clients `hz` times a second.
  const child = spawn(PROGRAM, ['--port', '0', '--unixsocket', path, '--save', '', '--hz', '500'], { stdio: 'ignore' })
  onTestFinished(async () => {
    child.kill()
    await once(child, 'exit')
  })
  await until('redis-server listens', () => isListening(path))
  return new RedisClient(path)
}

async function ownServer(path: string): Promise<RedisClient> {
  const mesh = await createMesh({ name: `replies-${process.pid}`, listen: false, log: false })
  const server = await serveRedis(mesh, { path })
  onTestFinished(async () => {
    await server.close()
    await mesh.leave()
  })
  return new RedisClient(path)
}
