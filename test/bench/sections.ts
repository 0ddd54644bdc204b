/** The sections of the benchmark. Each one answers a question about the choice of a cache. */

import { join } from 'node:path'
import type { Operation } from './client.ts'
import { Field } from './field.ts'
import { NO_COPIES, ONE_BACKUP } from './mesh-options.ts'
import type { BenchOptions, Section } from './options.ts'
import type { Processes } from './processes.ts'
import { PIPELINES, REDIS_WORK, RedisLoad } from './redis-load.ts'
import type { Case, SectionReport } from './report.ts'
import { interleaved } from './rounds.ts'
import type { Listening } from './server.ts'
import type { Started, StartPlan } from './start.ts'
import type { Holder, WeighPlan, Weight } from './weigh.ts'

const CALLERS = [1, 16, 64, 256]
const MEMBERS = 12
const BY_SOCKET_FILE = '  by a socket file'
const FULL_MIB = 32
/** A value takes more memory than this beside its own bytes, in each contender. */
const ENTRY_BYTES_MIN = 64
const WEIGH_MS_MAX = 600_000

type Measured = { cases: Case[]; notes?: string[] }

export const measures: Record<
  Section,
  { about: string; measure(options: BenchOptions, field: Field): Promise<Measured> }
> = {
  get: {
    about:
      'get from another process. cachemesh has an encrypted link, and all others have bare TCP. By a socket ' +
      'file, as between processes of one host, the link of cachemesh is not encrypted. ' +
      'The echo sends the same bytes without a cache, and shows what Node can do on this machine.',
    async measure(options, field) {
      await remoteField(field, options)
      await field.fill({ value: 'buffer', bytes: options.valueBytes })
      return { cases: await byCallers(CALLERS, 'get', options, field) }
    }
  },
  many: {
    about: '100 keys in one call: getMany. memjs has no such call, and makes 100 gets at once.',
    async measure(options, field) {
      await remoteField(field, options)
      await field.fill({ value: 'buffer', bytes: options.valueBytes })
      return { cases: await byCallers([1, 16], 'many', options, field) }
    }
  },
  set: {
    about:
      'set in another process, which answers when the value is stored, and setMany of 100 keys. By default, a third ' +
      'process gets a backup.',
    async measure(options, field) {
      await field.mesh('cachemesh', 2, ONE_BACKUP)
      await field.mesh(BY_SOCKET_FILE, 2, ONE_BACKUP, true)
      await field.mesh('  that waits for the backup', 2, { ...ONE_BACKUP, backupAcks: 1 })
      await field.mesh('  without a backup', 1)
      await field.mesh('  without one, by a socket file', 1, NO_COPIES, true)
      await field.redisAndMemcached()
      await field.fill({ value: 'buffer', bytes: options.valueBytes })
      const single = await byCallers([1, 64], 'set', options, field)
      const names = field.names.filter(name => !name.startsWith('memcached'))
      const rows = await field.measure(names, options.rounds, { operation: 'setMany', callers: 1, ms: options.sliceMs })
      return { cases: [...single, { title: '1 caller that writes 100 keys at once', compared: 'calls/s', rows }] }
    }
  },
  full: {
    about:
      `set of new keys when each server has filled its ${FULL_MIB} MiB, so that each write evicts a value. Redis ` +
      'evicts by allkeys-lru.',
    async measure(options, field) {
      await field.limitMemory(FULL_MIB * 2 ** 20)
      await field.mesh('cachemesh', 2, ONE_BACKUP)
      await field.mesh(BY_SOCKET_FILE, 2, ONE_BACKUP, true)
      await field.mesh('  without a backup', 1)
      await field.redis()
      await field.fill({ value: 'buffer', bytes: options.valueBytes })
      await field.setNew((FULL_MIB * 2 ** 20) / (options.valueBytes + ENTRY_BYTES_MIN))
      return { cases: await byCallers([1, 64], 'setNew', options, field) }
    }
  },
  load: {
    about:
      'getOrSet of a missing key, with an origin that answers at once, and the default backup. ioredis makes a GET ' +
      'and a SET. It takes no lock, so several callers may load one key.',
    async measure(options, field) {
      await field.mesh('cachemesh', 2, ONE_BACKUP)
      await field.mesh(BY_SOCKET_FILE, 2, ONE_BACKUP, true)
      await field.redis()
      await field.fill({ value: 'buffer', bytes: options.valueBytes })
      return { cases: await byCallers([1, 64], 'load', options, field) }
    }
  },
  members: {
    about:
      `get with 64 callers in a mesh of ${MEMBERS} members, beside a bare TCP echo in as many processes. Each ` +
      'process gets only a few calls at once.',
    async measure(options, field) {
      await field.mesh('cachemesh', MEMBERS - 1)
      await field.echo('bare TCP echo', options.valueBytes, MEMBERS - 1)
      await field.fill({ value: 'buffer', bytes: options.valueBytes })
      return { cases: await byCallers([64], 'get', options, field) }
    }
  },
  local: {
    about:
      'get in the process that is primary of the key, without a network. cachemesh and "lru-cache of bytes" decode a ' +
      'copy for each caller. lru-cache returns the same object to all. Neither lru-cache makes promises.',
    async measure(options, field) {
      await field.add('cachemesh', { kind: 'own' })
      await field.add('lru-cache of bytes', { kind: 'lruBytes' })
      await field.add('lru-cache', { kind: 'lru' })
      const cases: Case[] = []
      for (const [title, value] of [
        ['a Buffer of 100 bytes', 'buffer'],
        ['a small object', 'object']
      ] as const) {
        await field.fill({ value, bytes: 100 })
        for (const callers of [1, 64]) {
          const work = { operation: 'get', callers, ms: options.sliceMs, untimed: true } as const
          const rows = await field.measure(field.names, options.rounds, work)
          cases.push({ title: `${title}, ${inWords(callers)}`, compared: 'calls/s', rows })
        }
      }
      return { cases }
    }
  },
  near: {
    about:
      'values of another process, read again from the near cache, beside the memory layer of bentocache ' +
      '({ serialize: false }) and lru-cache, which never checks whether a value has changed elsewhere. All return the ' +
      'same object to all callers. "awaited" means a call in an async function.',
    async measure(options, field) {
      await field.near({ 'cachemesh, await get': 'get', 'cachemesh, peek': 'peek' })
      await field.add('bentocache', { kind: 'bentocache' })
      await field.add('lru-cache, awaited', { kind: 'lruAwaited' })
      await field.add('lru-cache', { kind: 'lru' })
      await field.fill({ value: 'object', bytes: 100 })
      const cases: Case[] = []
      for (const [mode, names] of [
        ['with a promise', ['cachemesh, await get', 'bentocache', 'lru-cache, awaited']],
        ['without a promise', ['cachemesh, peek', 'lru-cache']]
      ] as const)
        for (const callers of mode === 'without a promise' ? [1] : [1, 64]) {
          const work = { operation: 'get', callers, ms: options.sliceMs, untimed: true } as const
          const rows = await field.measure(names, options.rounds, work)
          cases.push({ title: `a small object ${mode}, ${inWords(callers)}`, compared: 'calls/s', rows })
        }
      return { cases }
    }
  },
  memory: {
    about: 'memory for entries with a 16-byte key and a 100-byte value, and the time of a full garbage collection.',
    measure: weighAll
  },
  start: { about: 'time from the start of a process until it is ready, and its memory then.', measure: startAll },
  redis: {
    about: '50 clients of serveRedis, in a mesh of one process, beside redis-server. Both by a Unix socket.',
    measure: serveRedisClients
  },
  pipelines: {
    about:
      'One client sends many commands at once to serveRedis, in a mesh of three processes with the default backup.',
    measure: servePipelines
  }
}

export async function measured(
  section: Section,
  options: BenchOptions,
  processes: Processes,
  leftOut: string[]
): Promise<SectionReport> {
  const { about, measure } = measures[section]
  const field = await Field.open(processes)
  leftOut.push(...field.leftOut.filter(line => !leftOut.includes(line)))
  const { cases, notes = [] } = await measure(options, field)
  await field.close()
  return { section, about, cases, notes }
}

async function remoteField(field: Field, { valueBytes }: BenchOptions): Promise<void> {
  await field.mesh('cachemesh', 1)
  await field.mesh(BY_SOCKET_FILE, 1, NO_COPIES, true)
  await field.redisAndMemcached()
  await field.echo('bare TCP echo', valueBytes)
  await field.echo('  by TLS', valueBytes, 1, true)
}

async function byCallers(
  counts: readonly number[],
  operation: Operation,
  options: BenchOptions,
  field: Field
): Promise<Case[]> {
  const cases: Case[] = []
  for (const callers of counts) {
    const rows = await field.measure(field.names, options.rounds, { operation, callers, ms: options.sliceMs })
    cases.push({ title: inWords(callers), compared: 'calls/s', rows })
  }
  return cases
}

function inWords(callers: number): string {
  return callers === 1 ? '1 caller' : `${callers} callers`
}

async function weighAll(options: BenchOptions, field: Field): Promise<Measured> {
  const holders: [string, Holder][] = [
    ['cachemesh, solo', 'cachemesh'],
    ['lru-cache of Buffers', 'lru-cache'],
    ['Map of Buffers', 'map'],
    ['  from the pool', 'pooled']
  ]
  if (field.redisPort !== undefined) holders.push(['Redis', 'redis'])
  const rows = []
  for (const [contender, holder] of holders) {
    const plan: WeighPlan = { holder, entries: options.entries, port: field.redisPort ?? 0 }
    const flags = ['--expose-gc', '--max-old-space-size=6000']
    const program = await field.processes.program<Weight>('weigh', plan, flags, WEIGH_MS_MAX)
    const { bytesPerEntry, rssPerEntry, collectionMs, setUs } = await program.started
    await program.end()
    const figures = {
      'bytes an entry': [bytesPerEntry],
      'RSS an entry': [rssPerEntry],
      'full GC ms': [collectionMs],
      'set µs': [setUs]
    }
    rows.push({ contender, figures })
  }
  const notes = ['Each has its own process. Redis reports its used_memory, and has no garbage collector.']
  const title = `${options.entries.toLocaleString('en')} entries`
  return { cases: [{ title, compared: 'bytes an entry', rows }], notes }
}

async function startAll(options: BenchOptions, field: Field): Promise<Measured> {
  const { secret, processes } = field
  const plan = { kind: 'cachemesh', name: 'start', secret, runningMembers: [] } as const
  const { addresses } = await (await processes.program<Listening>('server', plan)).started
  const plans: Record<string, StartPlan> = {
    'member that joins another': { contender: 'joining', seeds: addresses, secret },
    'member with a socket, alone': { contender: 'alone', secret },
    'member without a socket': { contender: 'solo', secret },
    ...(field.redisPort === undefined
      ? {}
      : { 'ioredis, connected': { contender: 'ioredis', port: field.redisPort, secret } }),
    'Node alone': { contender: 'nothing', secret }
  }
  const run = async (name: string): Promise<Started> => {
    const program = await processes.program<Started>('start', plans[name] as StartPlan)
    const started = await program.started
    await program.end()
    return started
  }
  const results = await interleaved(Object.keys(plans), options.rounds, run)
  const rows = [...results].map(([contender, starts]) => ({
    contender,
    figures: { 'ready ms': starts.map(each => each.readyMs), 'RSS MiB': starts.map(each => each.rssMiB) }
  }))
  return { cases: [{ title: 'start', compared: 'ready ms', rows }] }
}

/** Clients of serveRedis at this path, and of redis-server if it is installed. */
async function loadsOf(path: string, field: Field): Promise<Map<string, RedisLoad>> {
  const loads = new Map([['serveRedis', await RedisLoad.open(path)]])
  if (field.redisPort !== undefined) loads.set('redis-server', await RedisLoad.open(field.redisSocket))
  return loads
}

async function serveRedisClients(options: BenchOptions, field: Field): Promise<Measured> {
  const path = join(field.processes.directory, 'cachemesh.sock')
  await field.processes.program<Listening>('server', { kind: 'redis', path })
  const loads = await loadsOf(path, field)
  const cases: Case[] = []
  for (const work of REDIS_WORK) {
    for (const atOnce of [1, 16]) {
      const run = (name: string) => (loads.get(name) as RedisLoad).run(work, atOnce, options.sliceMs)
      await interleaved([...loads.keys()], 1, run)
      const results = await interleaved([...loads.keys()], options.rounds, run)
      const rows = [...results].map(([contender, slices]) => ({
        contender,
        figures: {
          'calls/s': slices.map(({ callsPerS }) => callsPerS),
          'server CPU µs': slices.map(({ serverUs }) => serverUs)
        }
      }))
      const title = atOnce === 1 ? work : `${work}, ${atOnce} at once by each client`
      cases.push({ title, compared: 'server CPU µs', rows })
    }
  }
  for (const load of loads.values()) load.close()
  return { cases }
}

async function servePipelines(options: BenchOptions, field: Field): Promise<Measured> {
  const paths = [1, 2, 3].map(number => join(field.processes.directory, `cachemesh-${number}.sock`))
  for (const path of paths)
    await field.processes.program<Listening>('server', { kind: 'redis', path, mesh: `pipelines-${process.pid}` })
  const loads = await loadsOf(paths[0] as string, field)
  const cases: Case[] = []
  for (const [title, commands] of Object.entries(PIPELINES)) {
    const run = (name: string) => (loads.get(name) as RedisLoad).pipelineMs(commands, options.sliceMs)
    await interleaved([...loads.keys()], 3, run)
    const results = await interleaved([...loads.keys()], options.rounds, run)
    cases.push({ title, compared: 'ms', rows: [...results].map(([contender, ms]) => ({ contender, figures: { ms } })) })
  }
  for (const load of loads.values()) load.close()
  return { cases }
}
