import { describe, expect, it } from 'vitest'
import { type DnsSystem, dns, dnsSource, type NameServers } from '../../../../lib/adapters/discovery/dns.ts'
import type { DiscoverySource } from '../../../../lib/base/ports/discovery.ts'
import { adapters } from '../../../conformance/libp2p-world.ts'
import { refusalOf } from '../../../support/refusal.ts'

const signal = new AbortController().signal
const find = (source: DiscoverySource) => source.find({ signal })

type Srv = { name: string; port: number }
type Records = { A?: string[] | Error; AAAA?: string[] | Error; SRV?: Srv[] | Error }

/** Name servers that the test controls. */
class FakeSystem implements DnsSystem {
  zone: Record<string, Records> = {}
  conf = ''
  nowMs = 0
  readonly monotonic = (): number => this.nowMs
  /** While set, questions wait for it; cancelling rejects it. */
  gate: PromiseWithReject | undefined
  readonly asked: string[] = []

  async resolvConf(): Promise<string> {
    return this.conf
  }

  nameServers(): NameServers {
    return {
      resolve4: name => this.#answer(name, 'A') as Promise<string[]>,
      resolve6: name => this.#answer(name, 'AAAA') as Promise<string[]>,
      resolveSrv: name => this.#answer(name, 'SRV') as Promise<Srv[]>,
      cancel: () => this.gate?.reject(failure('ECANCELLED'))
    }
  }

  async #answer(name: string, type: keyof Records): Promise<unknown[]> {
    this.asked.push(`${type} ${name}`)
    await this.gate?.promise
    const records = this.zone[name]
    if (records === undefined) throw failure('ENOTFOUND')
    const found = records[type] ?? failure('ENODATA')
    if (found instanceof Error) throw found
    return found
  }
}

class PromiseWithReject {
  resolve: () => void = () => {}
  reject: (error: Error) => void = () => {}
  readonly promise = new Promise<void>((resolve, reject) => {
    this.resolve = resolve
    this.reject = reject
  })
}

function failure(code: string): Error {
  return Object.assign(new Error(`query ${code}`), { code })
}

function shop(records: Records | undefined) {
  const system = new FakeSystem()
  if (records !== undefined) system.zone['shop.svc'] = records
  return { system, source: dnsSource('shop.svc', { port: 7700 }, system) }
}

const CANCELLED = new Error('no longer wanted')

/** Starts a search and holds back its answers. Resolves when the questions have reached the name server. */
async function startFind(source: DiscoverySource, system: FakeSystem) {
  system.gate = new PromiseWithReject()
  const before = system.asked.length
  const controller = new AbortController()
  const found = Promise.resolve(source.find({ signal: controller.signal }))
  // Every test awaits it, but some only after it has failed.
  found.catch(() => {})
  for (let turn = 0; turn < 100 && system.asked.length < before + 2; turn++) await Promise.resolve()
  expect(system.asked).toHaveLength(before + 2)
  return { found, abort: () => controller.abort(CANCELLED), gate: system.gate }
}

describe('A and AAAA', () => {
  it('answer together, with the port, sorted, IPv6 in brackets and no address twice', async () => {
    const { system, source } = shop({ A: ['10.0.0.9', '10.0.0.1', '10.0.0.9'], AAAA: ['fd00::2'] })
    expect(await find(source)).toEqual(['10.0.0.1:7700', '10.0.0.9:7700', '[fd00::2]:7700'])
    expect(system.asked).toEqual(['A shop.svc', 'AAAA shop.svc'])
  })

  it.each(['ENODATA', 'ENOTFOUND', 'ESERVFAIL', 'ETIMEOUT'])(
    'one of them failing with %s leaves the other',
    async code => {
      expect(await find(shop({ A: failure(code), AAAA: ['fd00::2'] }).source)).toEqual(['[fd00::2]:7700'])
      expect(await find(shop({ A: ['10.0.0.1'], AAAA: failure(code) }).source)).toEqual(['10.0.0.1:7700'])
    }
  )

  it('that do not exist are an empty answer, since nobody is ready yet', async () => {
    expect(await find(shop(undefined).source)).toEqual([])
    expect(await find(shop({}).source)).toEqual([])
  })

  it('that fail beside a type without records are a failure: nothing is known', async () => {
    await expect(find(shop({ A: failure('ESERVFAIL') }).source)).rejects.toThrow('query ESERVFAIL')
    await expect(find(shop({ AAAA: failure('ESERVFAIL') }).source)).rejects.toThrow('query ESERVFAIL')
  })

  it('are found along the search list, although the name servers drop AAAA questions', { tags: ['long'] }, async () => {
    const { system } = shop({ A: ['10.0.0.1'] })
    system.conf = 'search one two svc'
    const servers = system.nameServers()
    system.nameServers = () => ({ ...servers, resolve6: () => new Promise(() => {}) })
    expect(await find(dnsSource('shop', { port: 7700 }, system))).toEqual(['10.0.0.1:7700'])
  })

  it('are at most 256, the same ones for everybody', async () => {
    const all = Array.from({ length: 300 }, (_, i) => `10.0.${i >> 8}.${i & 255}`)
    const found = await find(shop({ A: all }).source)
    expect(found).toHaveLength(256)
    expect(await find(shop({ A: all.toReversed() }).source)).toEqual(found)
  })
})

describe('SRV', () => {
  const NAME = '_mesh._tcp.shop.svc'

  function mesh(records: Records) {
    const system = new FakeSystem()
    system.zone[NAME] = records
    return { system, source: dnsSource(NAME, { port: 7700 }, system) }
  }

  it('answers with targets and ports of its own, and A is not asked', async () => {
    const first: Srv = { name: 'pod-0.shop.svc', port: 7800 }
    const second: Srv = { name: 'pod-1.shop.svc', port: 7801 }
    const { system, source } = mesh({ SRV: [second, first, second] })
    expect(await find(source)).toEqual(['pod-0.shop.svc:7800', 'pod-1.shop.svc:7801'])
    expect(system.asked).toEqual([`SRV ${NAME}`])
  })

  it('leaves out what cannot be dialled', async () => {
    const SRV = [
      { name: '', port: 7700 },
      { name: 'no-port.svc', port: 0 },
      { name: 'no name', port: 7700 },
      { name: 'pod.svc', port: 7700 }
    ]
    expect(await find(mesh({ SRV }).source)).toEqual(['pod.svc:7700'])
  })

  it('without records is an empty answer, and failing a failure', async () => {
    expect(await find(mesh({}).source)).toEqual([])
    await expect(find(mesh({ SRV: failure('EREFUSED') }).source)).rejects.toThrow('query EREFUSED')
  })

  it('has targets that the transport dials by their name', async () => {
    const init = { mesh: 'dns', secrets: [], listen: true }
    const a = (await adapters(init)).transport
    const b = (await adapters(init)).transport
    const events = { onUp: () => {}, onDown: () => {}, onFrame: () => {}, onDrain: () => {} }
    try {
      const [address] = await a.start(events)
      await b.start(events)
      const [named] = await find(mesh({ SRV: [{ name: 'localhost', port: Number(address?.split(':')[1]) }] }).source)
      expect(named).toMatch(/^localhost:\d+$/)
      expect(await b.connect(named as string)).toBe(a.self)
    } finally {
      await Promise.all([a.stop(), b.stop()])
    }
  })
})

describe('a short name', () => {
  const CONF = 'search old.example\nsearch ns.svc.cluster.local  cluster.local. -bad*\noptions timeout:1 ndots:5\n'
  const FOUND = { A: ['10.0.0.1'] }
  const namesAsked = (system: FakeSystem) =>
    system.asked.filter(each => each.startsWith('A ')).map(each => each.slice(2))

  it('is looked for in the domains of the search list, in their order', async () => {
    const { system, source } = shop(undefined)
    system.conf = CONF
    system.zone['shop.svc.cluster.local'] = FOUND
    expect(await find(source)).toEqual(['10.0.0.1:7700'])
    expect(namesAsked(system)).toEqual(['shop.svc.ns.svc.cluster.local', 'shop.svc.cluster.local'])
  })

  it('comes last itself, and first where it has dots enough', async () => {
    const few = shop(undefined)
    few.system.conf = CONF
    await find(few.source)
    expect(namesAsked(few.system).at(-1)).toBe('shop.svc')
    const enough = shop(undefined)
    enough.system.conf = 'domain example\n'
    await find(enough.source)
    expect(namesAsked(enough.system)).toEqual(['shop.svc', 'shop.svc.example'])
  })

  it('is complete with a dot at its end', async () => {
    const system = new FakeSystem()
    system.conf = CONF
    await find(dnsSource('shop.svc.', { port: 1 }, system))
    expect(namesAsked(system)).toEqual(['shop.svc'])
  })

  it('is found past a domain that is out of order, and not called absent because of it', async () => {
    const { system, source } = shop(undefined)
    system.conf = CONF
    system.zone['shop.svc.ns.svc.cluster.local'] = { A: failure('ESERVFAIL') }
    await expect(find(source)).rejects.toThrow('query ESERVFAIL')
    system.zone['shop.svc.cluster.local'] = FOUND
    expect(await find(source)).toEqual(['10.0.0.1:7700'])
  })

  it('is not completed to more than a name may be long', async () => {
    const system = new FakeSystem()
    system.conf = CONF
    const long = Array.from({ length: 4 }, () => 'x'.repeat(61)).join('.')
    await find(dnsSource(long, { port: 1 }, system))
    expect(namesAsked(system)).toEqual([long])
  })
})

describe('a cancelled search', () => {
  it('ends at once, and cancels the lookup', async () => {
    const { system, source } = shop({ A: ['10.0.0.1'] })
    system.conf = 'search one two'
    const look = await startFind(source, system)
    look.abort()
    await expect(look.found).rejects.toBe(CANCELLED)
    await expect(look.gate.promise).rejects.toThrow('ECANCELLED')
    expect(system.asked).toEqual(['A shop.svc', 'AAAA shop.svc'])
  })

  it('before it began asks nobody', async () => {
    const { system, source } = shop({ A: ['10.0.0.1'] })
    await expect(source.find({ signal: AbortSignal.abort(CANCELLED) })).rejects.toBe(CANCELLED)
    expect(system.asked).toEqual([])
  })
})

describe('options', () => {
  const refused = (make: () => unknown): string => {
    const { code, message } = refusalOf(make)
    expect(code).toBe('ERR_MESH_OPTION')
    return message
  }
  const untyped = dns as (name: unknown, o?: unknown) => DiscoverySource

  it.each([undefined, 7, '', '.', 'a..b', 'a b', 'shop:7700', '10.0.0.5', '::1', 'x'.repeat(64), 'x.'.repeat(127)])(
    'the name %s is refused with what to write',
    name => {
      const message = refused(() => untyped(name, { port: 1 }))
      expect(message).toMatch(/^Expected the name for dns\(\) to be a DNS name, got /)
      expect(message).toContain("seeds(['10.0.0.5:7700'])")
    }
  )

  it.each([undefined, 0, 65_536, 1.5, Number.NaN, '7700'])('the port %s is refused', port => {
    const message = refused(() => untyped('shop', { port }))
    expect(message).toMatch(/^Expected port of dns\('shop'\) .*, got .*\{ port: 7700 \}/)
  })

  it('so are a missing object of options and an unknown option', () => {
    expect(refused(() => untyped('shop'))).toMatch(/^Expected the options of dns\('shop'\) .* got undefined/)
    const message = refused(() => untyped('shop', { port: 1, every: '5s' }))
    expect(message).toBe("Unknown option 'every' of dns('shop'). Known are port.")
  })

  it('what is right is accepted, and the source carries the name into what is reported', () => {
    expect(dns('shop.svc.cluster.local', { port: 1 }).name).toBe('dns shop.svc.cluster.local')
    expect(dns('_mesh._tcp.shop.svc.', { port: 65_535 }).name).toBe('dns _mesh._tcp.shop.svc.')
  })
})

it('warns once if its name has no address for a minute, however often it is asked', async () => {
  const { system, source } = shop(undefined)
  const warned: string[] = []
  const search = async (seconds: number): Promise<void> => {
    for (let i = 0; i < 2 * seconds; i++, system.nowMs += 500)
      await source.find({ signal, warn: (code, text) => warned.push(`${code} ${text}`) })
  }
  await search(55)
  system.zone['shop.svc'] = { A: ['10.0.0.5'] }
  await search(100)
  system.zone = {}
  await search(55)
  expect(warned).toEqual([])
  await search(10)
  expect(warned).toEqual([expect.stringMatching(/^CACHEMESH_DISCOVERY DNS has had no address for 'shop.svc'/)])
  await search(200)
  expect(warned).toHaveLength(1)
})
