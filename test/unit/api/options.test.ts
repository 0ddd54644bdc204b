import { describe, expect, it } from 'vitest'
import { local } from '../../../lib/adapters/discovery/local.ts'
import { bareDefinition, cacheDefinition, counterDefinition } from '../../../lib/api/cache-options.ts'
import { MESH_OPTIONS, meshSettings, optionsInBuild, type Surroundings } from '../../../lib/api/mesh-options.ts'
import { isLoopback } from '../../../lib/base/ports/address.ts'
import { seeds } from '../../../lib/cluster/discovery/sources.ts'
import { ACKS_ALL } from '../../../lib/cluster/rpc/fields.ts'
import { refusalOf } from '../../support/refusal.ts'

const AROUND: Surroundings = {
  host: 'machine',
  pid: 7,
  memoryBytes: 1024 ** 3,
  soloBecause: undefined,
  cutOffBecause: undefined,
  defaultDiscovery: () => ({ name: 'local', find: () => [] })
}
const SECRET = 'x'.repeat(32)
const WITNESS = { connect: () => Promise.reject(new Error('not used')) }

const mesh = (options: object, around: Partial<Surroundings> = {}) =>
  meshSettings(options as never, { ...AROUND, ...around })
const cache = (options: unknown, name: unknown = 'products') => cacheDefinition(name, options as never)

describe('meshSettings', () => {
  it('names the member by its host name without the domain, and by its process id', () => {
    const nameOn = (host: string): string => mesh({ name: 'shop', host: 'node-a' }, { host }).memberName
    expect(['web-1.example.com', '10.0.0.5'].map(nameOn)).toEqual(['web-1[7]', '10.0.0.5[7]'])
  })

  it('takes a witness in place of discovery', () => {
    expect(mesh({ name: 'shop', witness: WITNESS, listen: '0.0.0.0:7700', secret: SECRET }).sources).toEqual([])
    expect(mesh({ name: 'shop', witness: WITNESS, listen: false }).weight).toBe(0)
    expect(mesh({ name: 'shop', witness: WITNESS }, { soloBecause: 'a test' }).listen).toBe('127.0.0.1:0')
  })

  it('fills in the defaults, and freezes the result', () => {
    const settings = mesh({ name: 'shop' })
    expect(settings).toMatchObject({ name: 'shop', secrets: [], listen: '127.0.0.1:0', weight: 1, zone: '' })
    expect(settings).toMatchObject({ host: 'machine', timeoutMs: 2_000, minMembers: 1, tombstoneTtlMs: 3_600_000 })
    expect(settings.transferBytesPerSecond).toBe(32 * 1024 ** 2)
    expect(settings.memoryBytes).toBe(Math.floor(1024 ** 3 * 0.2))
    expect(settings.sources.map(({ name }) => name)).toEqual(['local'])
    expect(Object.isFrozen(settings)).toBe(true)
    expect(mesh({ name: 'shop' }, { memoryBytes: 1e12 }).memoryBytes).toBe(256 * 1024 ** 2)
  })

  it('treats an undefined option like a missing one', () => {
    const names = Object.keys(MESH_OPTIONS).filter(name => name !== 'name')
    const all = Object.fromEntries(names.map(name => [name, undefined]))
    expect(JSON.stringify(mesh({ name: 'shop', ...all }))).toEqual(JSON.stringify(mesh({ name: 'shop' })))
  })

  it.each<[unknown, string]>([
    [undefined, 'to be an object, got undefined. Write { name: … }.'],
    [
      {},
      'Expected name to be a string of 1 to 200 bytes of UTF-8 without control characters, got undefined. Give the mesh a name'
    ],
    [{ name: '店'.repeat(67) }, 'got a string of 67 characters'],
    [{ name: 'a\ud800' }, 'Expected name'],
    [{ name: 'a\n' }, 'without control characters'],
    [{ name: 's', ttl: 1 }, "Unknown option 'ttl' of createMesh. Known are name, insecure"],
    [{ name: 's', listen: true }, "Expected listen to be 'host:port', 'host:from-to' or false, got true"],
    [{ name: 's', listen: '127.0.0.1:65536' }, 'Expected listen'],
    [{ name: 's', listen: '127.0.0.1:9-8' }, 'Expected listen'],
    [{ name: 's', listen: '::1:7700' }, 'an IPv6 host needs brackets'],
    [{ name: 's', insecure: 'yes' }, 'Expected insecure to be true or false'],
    [{ name: 's', announce: 'a:1' }, 'Expected announce'],
    [{ name: 's', announce: [] }, 'Expected announce'],
    [{ name: 's', announce: Array.from({ length: 40 }, () => 'a:1') }, 'Expected announce'],
    [{ name: 's', announce: [7700] }, 'host:port'],
    [{ name: 's', discovery: 'a:1' }, 'Expected discovery to be a list of sources'],
    [{ name: 's', discovery: [{ find: 1 }] }, 'Expected discovery'],
    [{ name: 's', memory: 0 }, 'Expected memory to be a size above 0'],
    [{ name: 's', memory: 256 }, "got 256 (number). A number is bytes. Write '256mb'."],
    [{ name: 's', weight: -1 }, 'Expected weight to be a number from 0 to 1000, got -1 (number)'],
    [{ name: 's', weight: '1' }, 'Expected weight'],
    [{ name: 's', zone: 1 }, 'Expected zone'],
    [{ name: 's', host: '' }, 'Expected host'],
    [{ name: 's', minMembers: 0 }, 'to be a whole number from 1 to 1024, got 0 (number)'],
    [{ name: 's', minMembers: 2.5 }, 'Expected minMembers'],
    [{ name: 's', minMembers: 1_025 }, 'Expected minMembers'],
    [{ name: 's', witness: 'postgres://db' }, 'Write witness: postgresWitness('],
    [{ name: 's', witness: WITNESS, minMembers: 2 }, 'Expected minMembers to be missing if there is a witness'],
    [{ name: 's', tombstoneTtl: '9s' }, "to be at least '10s', got '9s' (string)"],
    [{ name: 's', transferRate: '63kb' }, "to be at least '64kb' a second, got '63kb'"],
    [{ name: 's', timeout: '1s' }, "Did you mean 'requestTimeout'?"],
    [{ name: 's', requestTimeout: 0 }, 'Expected requestTimeout to be a duration above 0, got 0 (number)'],
    [{ name: 's', requestTimeout: '30d' }, 'Expected requestTimeout to be at most 24 days'],
    [{ name: 's', log: { info: () => {} } }, 'Expected log to be a logger'],
    [{ name: 's', log: true }, 'Expected log'],
    [{ name: 's', listen: '10.0.0.5:1', secret: SECRET }, 'there is no discovery'],
    [{ name: 's', listen: '10.0.0.5:1', secret: SECRET, discovery: [] }, 'Expected discovery'],
    [{ name: 's', listen: false, discovery: [seeds(['localhost:1'])], weight: 2 }, 'Expected weight to be 0'],
    [{ name: 's', regions: { us: [seeds('us:1')] } }, 'given together with region'],
    [{ name: 's', region: 'eu', regions: { us: [local()] } }, 'local() finds no other region'],
    [
      { name: 's', thread: true, region: 'eu', regions: { us: [{ ...seeds('us:1'), name: 'changed' }] } },
      'to be sources like dns() or seeds() with thread: true'
    ]
  ])('refuses %j, and says what to do', (options, text) => {
    const error = refusalOf(() => meshSettings(options as never, AROUND))
    expect(error.code).toBe('ERR_MESH_OPTION')
    expect(error.message).toContain(text)
  })

  it.each<[string, object, string]>([
    ['none off loopback', { listen: '0.0.0.0:0', discovery: [] }, "listen '0.0.0.0:0' is not loopback"],
    [
      'none for a client of another host',
      { listen: false, discovery: [seeds(['10.0.0.5:7700'])] },
      'Only processes of this user on this host can then join'
    ],
    ['none for seeds on another host', { discovery: [seeds(['localhost:1', 'a:1-2'])] }, 'discovery names a:1, which'],
    ['a short one', { secret: 'short secret' }, 'at least 32 random bytes, got 12 characters'],
    ['an empty one', { secret: '' }, 'got 0 characters'],
    ['one short of two', { secret: [SECRET, 'short'] }, 'got 5 characters'],
    ['null', { secret: null }, 'got object'],
    ['a number', { secret: 42 }, 'got number'],
    ['a list of numbers', { secret: [42] }, 'got number']
  ])('refuses this secret without quoting it: %s', (_, options, text) => {
    const error = refusalOf(() => mesh({ name: 's', ...options }))
    expect(error.code).toBe('ERR_MESH_SECRET')
    expect(error.message).toContain(text)
    expect(error.message).toContain('openssl rand -base64 32')
    expect(error.message).not.toContain('short secret')
  })

  it('advises a build without the secret not to listen, rather than to open the mesh', () => {
    const build = () => mesh({ name: 's', listen: '0.0.0.0:7700' })
    expect(build).toThrow(/vite build.*listen: false/)
    expect(build).not.toThrow(/insecure/)
  })

  it('accepts one secret, two secrets, or insecure: true', () => {
    const off = { name: 's', listen: '0.0.0.0:7700-7731', discovery: [seeds(['a:1'])] }
    expect(mesh({ ...off, secret: SECRET }).secrets).toEqual([SECRET])
    expect(mesh({ ...off, secret: [SECRET, `${SECRET}2`] }).secrets).toHaveLength(2)
    expect(mesh({ ...off, insecure: true })).toMatchObject({ secrets: [], insecure: true })
    // Bytes count, and not characters.
    expect(mesh({ ...off, secret: 'é'.repeat(16) }).secrets).toHaveLength(1)
  })

  it('makes a member solo under a test runner, unless listen is given', () => {
    expect(mesh({ name: 's' }, { soloBecause: 'a test runs' })).toMatchObject({ listen: false, sources: [], weight: 1 })
    expect(mesh({ name: 's', listen: '127.0.0.1:0' }, { soloBecause: 'a test runs' }).listen).toBe('127.0.0.1:0')
  })

  it('makes a member alone during a build, whatever the options say', () => {
    const far = { listen: '0.0.0.0:7700', discovery: [seeds(['10.0.0.5:7700'])], secret: undefined, weight: 0 }
    const regions = { region: 'eu', regions: { us: [seeds(['us:7700'])] } }
    const options = { name: 'shop', memory: '8mb', minMembers: 3, persist: './cache', thread: true, ...far, ...regions }
    expect(mesh(optionsInBuild(options as never))).toEqual(mesh({ name: 'shop', memory: '8mb', listen: false }))
    expect(() => mesh(optionsInBuild(undefined as never))).toThrow('Expected name')
  })

  it('makes a member that does not listen a client if it has discovery, and solo otherwise', () => {
    expect(mesh({ name: 's', listen: false, discovery: [seeds(['localhost:1'])] })).toMatchObject({
      weight: 0,
      listen: false
    })
    expect(mesh({ name: 's', listen: false, discovery: [] })).toMatchObject({ weight: 1, sources: [] })
    expect(mesh({ name: 's', listen: false })).toMatchObject({ weight: 1, sources: [] })
  })

  it('says what to write on a platform whose processes cannot reach each other', () => {
    const error = refusalOf(() => mesh({ name: 's' }, { cutOffBecause: 'AWS Lambda' }))
    expect(error.code).toBe('ERR_MESH_LISTEN')
    expect(error.message).toContain('Write listen: false')
    expect(mesh({ name: 's', listen: false }, { cutOffBecause: 'AWS Lambda' }).listen).toBe(false)
  })

  it.each([
    ['127.0.0.1:0', true],
    ['127.9.8.7:1', true],
    ['localhost:1-9', true],
    ['[::1]:0', true],
    ['0.0.0.0:0', false],
    ['[::]:0', false],
    ['127.evil.example:1', false],
    ['127.300.1.1:1', false],
    ['127.0.0.01:1', false],
    ['10.0.0.1:1', false]
  ])('decides whether %s is loopback: %s', (address, expected) => {
    expect(isLoopback(address)).toBe(expected)
  })
})

describe('cacheDefinition', () => {
  const writer = (): void => {}

  it('fills in the defaults, and freezes the result', () => {
    const definition = cache({ ttl: '1h' })
    expect(definition).toMatchObject({ ttlMs: 3_600_000, negativeTtlMs: 5_000, jitter: 0.1, loadTimeoutMs: 10_000 })
    expect(definition).toMatchObject({ loadConcurrency: 100, breakerFailures: 0, breakerOpenMs: 0 })
    expect(definition).toMatchObject({ valueBytesMax: 1024 ** 2, maxBytes: Number.POSITIVE_INFINITY })
    expect(definition).toMatchObject({ backups: 1, backupAcks: ACKS_ALL, merge: undefined, load: undefined })
    expect(definition).toMatchObject({ writer: undefined, writerTimeoutMs: 10_000, writeBehind: undefined })
    expect(cache({ ttl: 1, writer, writeBehind: false }).writeBehind).toBeUndefined()
    const queue = { pendingMax: 10_000, pendingBytesMax: 64 * 1024 ** 2, atOnce: 8 }
    const { writeBehind } = cache({ ttl: 1, writer, writeBehind: true })
    expect(writeBehind).toEqual({ delayMs: 500, ...queue, retryForMs: 300_000 })
    const hasty = cache({ ttl: 1, writer, writeBehind: { delay: 0, retryFor: 0 } })
    expect(hasty.writeBehind).toMatchObject({ delayMs: 0, retryForMs: 0 })
    expect(Object.isFrozen(definition)).toBe(true)
    expect(cache({ ttl: 1, maxBytes: '1mb' })).toMatchObject({ maxBytes: 1024 ** 2 })
    expect(cache({ ttl: '2s' }).negativeTtlMs).toBe(2_000)
    expect(cache({ ttl: 1, breaker: true })).toMatchObject({ breakerFailures: 10, breakerOpenMs: 1_000 })
    expect(cache({ ttl: 1, breaker: false })).toMatchObject({ breakerFailures: 0 })
    const guarded = cache({ ttl: 1, breaker: { failures: 3, openFor: '5s' }, loadConcurrency: 1 })
    expect(guarded).toMatchObject({ breakerFailures: 3, breakerOpenMs: 5_000, loadConcurrency: 1 })
    expect(cache({ ttl: 'forever' })).toMatchObject({ ttlMs: Number.POSITIVE_INFINITY, negativeTtlMs: 5_000 })
  })

  it.each<[unknown, string]>([
    [{}, "Expected ttl of cache 'products', got nothing. Say how long values are kept"],
    [{ ttl: 0 }, "to be a duration above 0, or 'forever', got 0 (number)"],
    [{ ttl: '60' }, "got '60' (string). Write milliseconds or a string like"],
    [{ ttl: null }, 'got null'],
    [{ ttl: 1, colour: 5 }, "Unknown option 'colour' of cache 'products'. Known are ttl, version"],
    [{ maxAge: 5 }, "'maxAge' of cache 'products'. Did you mean 'ttl'? Known are ttl, version"],
    [{ ttl: 1, loadTimeOut: 5 }, "'loadTimeOut' of cache 'products'. Did you mean 'loadTimeout'?"],
    [{ ttl: 1, tagz: 5 }, "'tagz' of cache 'products'. Did you mean 'tags'?"],
    [null, "Expected the options of cache 'products' to be an object, got null"],
    [{ ttl: 1, version: Number.NaN }, 'Expected version'],
    [{ ttl: 1, jitter: 1.1 }, 'Expected jitter of cache'],
    [{ ttl: 1, jitter: '10%' }, 'Expected jitter'],
    [{ ttl: 1, negativeTtl: -1 }, 'to be a duration of 0 or more'],
    [{ ttl: 1, loadTimeout: 0 }, 'Expected loadTimeout'],
    [{ ttl: 1, loadConcurrency: 0 }, 'to be a whole number from 1 to 1000000, got 0'],
    [{ ttl: 1, loadConcurrency: 1.5 }, "Expected loadConcurrency of cache 'products'"],
    [{ ttl: 1, breaker: 'yes' }, 'to be true, false or { failures, openFor }'],
    [{ ttl: 1, breaker: { fails: 3 } }, "Unknown option 'fails' of breaker"],
    [{ ttl: 1, breaker: { failures: 0 } }, "Expected failures of breaker of cache 'products'"],
    [{ ttl: 1, breaker: { openFor: 0 } }, "Expected openFor of breaker of cache 'products'"],
    [{ ttl: 1, maxBytes: 0 }, "Expected maxBytes of cache 'products' to be a size above 0"],
    [{ ttl: 1, backups: -1 }, "Expected backups of cache 'products' to be a whole number from 0 to 3"],
    [{ ttl: 1, backups: 'all' }, "got 'all' (string)"],
    [
      { ttl: 1, backups: 1, backupAcks: 2 },
      "Expected backupAcks of cache 'products' to be at most 1, its number of backups, got 2 (number). Declare it with backups: 2, or write 'all'."
    ],
    [{ ttl: 1, backups: 0, backupAcks: 1 }, 'to be at most 0'],
    [{ ttl: 1, backupAcks: -1 }, "to be a whole number, 'all' or 'quorum', got -1"],
    [{ ttl: 1, backupAcks: 'most' }, "got 'most' (string)"],
    [{ ttl: 1, merge: 'first' }, "to be 'latest' or a function of two entries without async, got 'first'"],
    [{ ttl: 1, merge: async () => 1 }, 'without async, got a function'],
    [{ ttl: 1, compress: 'gzip' }, 'Expected compress'],
    [{ ttl: 1, maxValueBytes: 0 }, 'Expected maxValueBytes'],
    [{ ttl: 1, maxValueBytes: '15mb' }, 'at most 14680064 bytes'],
    [{ ttl: 1, codec: { encode: () => new Uint8Array() } }, 'an object with encode and decode'],
    [{ ttl: 1, codec: { encode: async () => 1, decode: () => 1 } }, 'encode and decode, both without async'],
    [{ ttl: 1, codec: { encode: () => 1, decode: async () => 1 } }, 'encode and decode, both without async'],
    [{ ttl: 1, tags: async () => [] }, 'to be a function without async'],
    [{ ttl: 1, codec: 'json' }, 'Expected codec'],
    [{ ttl: 1, load: 'SELECT' }, 'Expected load of cache'],
    [{ ttl: 1, writer: 'UPDATE' }, "Expected writer of cache 'products' to be a function"],
    [{ ttl: 1, writer, writerTimeout: 0 }, 'Expected writerTimeout'],
    [{ ttl: 1, writeBehind: true }, 'to be given together with writer'],
    [{ ttl: 1, regions: 'none' }, "to be 'invalidate', 'fetch', 'copy' or false"],
    [{ ttl: 1, regions: 'copy', load: () => 1 }, "to be 'invalidate', 'fetch' or false with a loader"],
    [{ ttl: 1, writer, writeBehind: '1s' }, 'to be true, false or an object'],
    [{ ttl: 1, writer, writeBehind: { every: '1s' } }, "Unknown option 'every' of writeBehind"],
    [{ ttl: 1, writer, writeBehind: { delay: -1 } }, 'Expected delay of writeBehind'],
    [{ ttl: 1, writer, writeBehind: { maxPending: 0 } }, 'Expected maxPending of writeBehind'],
    [{ ttl: 1, writer, writeBehind: { maxPendingBytes: 0 } }, 'Expected maxPendingBytes'],
    [{ ttl: 1, writer, writeBehind: { concurrency: 0.5 } }, 'a whole number from 1 to'],
    [{ ttl: 1, writer, writeBehind: { retryFor: 'ever' } }, 'Expected retryFor']
  ])('refuses %j, and says what to do', (options, text) => {
    const error = refusalOf(() => cache(options))
    expect(error.code).toBe('ERR_MESH_OPTION')
    expect(error.message).toContain(text)
  })

  it.each([
    [0, 'quorum', 0],
    [1, 'quorum', 1],
    [2, 'quorum', 1],
    [3, 'quorum', 2],
    [0, 'all', ACKS_ALL],
    [3, 'all', ACKS_ALL],
    [3, 3, 3],
    [3, 0, 0]
  ] as const)('with %s backups, turns backupAcks %s into %s', (backups, backupAcks, acks) => {
    expect(cache({ ttl: 1, backups, backupAcks })).toMatchObject({ backups, backupAcks: acks })
    expect(counterDefinition('hits', { ttl: 1, backups, backupAcks })).toMatchObject({ backups, backupAcks: acks })
  })

  it('waits for all backups by default, except in a counter', () => {
    expect(cache({ ttl: 1, backups: 3 }).backupAcks).toBe(ACKS_ALL)
    expect(counterDefinition('hits', { ttl: 1, backups: 3 }).backupAcks).toBe(0)
  })

  it('names the counter in errors of counter options', () => {
    const wrong = (options: object): string =>
      refusalOf(() => counterDefinition('hits', { ttl: 1, ...options } as never)).message
    expect(wrong({ backups: 4 })).toContain("Expected backups of counter 'hits'")
    expect(wrong({ backupAcks: 2 })).toContain("Expected backupAcks of counter 'hits' to be at most 1")
    expect(wrong({ merge: 'latest' })).toContain("Unknown option 'merge'")
  })

  it("keeps the merge function, and has none for 'latest'", () => {
    const merge = (): number => 1
    expect(cache({ ttl: 1, merge }).merge).toBe(merge)
    expect(cache({ ttl: 1, merge: 'latest' }).merge).toBeUndefined()
  })

  it.each([undefined, '', 42, null, 'x'.repeat(201), '店'.repeat(67), 'a\udc00'])('refuses %s as a name', name => {
    const error = refusalOf(() => cacheDefinition(name, { ttl: '1h' }))
    expect(error.message).toContain('Expected the name of a cache to be a string of 1 to 200 bytes')
  })

  it('gives each name and version its own namespace', () => {
    const namespaces = [
      ['a', 1],
      ['a', 2],
      ['a', '1@2'],
      ['a@1', 2],
      ['a', '1","2'],
      ['a","1', '2']
    ].map(([name, version]) => cache({ ttl: 1, version }, name).namespace)
    expect(new Set(namespaces).size).toBe(namespaces.length)
    expect(cache({ ttl: 1, version: 1 }).namespace).toBe(cache({ ttl: 1 }).namespace)
  })

  it('has no ttl for a cache that is known by name alone', () => {
    const { namespace } = cache({ ttl: 1 })
    expect(bareDefinition('products')).toMatchObject({ ttlMs: Number.NaN, isUndeclared: true, namespace })
  })
})
