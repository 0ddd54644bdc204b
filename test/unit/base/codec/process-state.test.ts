/** What the codec leaves in its process, and what the process can do to the codec. The last test changes the codec for good. */
import { deepStrictEqual } from 'node:assert'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { afterEach, expect, it, vi } from 'vitest'
import { recordReaders } from '../../../../lib/base/codec/record-readers.ts'
import { defaultCodec, FORMAT } from '../../../../lib/base/codec/values.ts'

const AT = { cache: 'products', key: 's42' }

setFlagsFromString('--expose-gc')
setFlagsFromString('--allow-natives-syntax')
const collectGarbage: () => void = runInNewContext('gc')
const haveSameHiddenClass: (a: unknown, b: unknown) => boolean = runInNewContext('(a, b) => %HaveSameMap(a, b)')

afterEach(() => vi.unstubAllGlobals())

function roundTrip(value: unknown, reads = 1): unknown {
  const bytes = defaultCodec.encode(value, AT)
  for (let i = 1; i < reads; i++) defaultCodec.decode(bytes, AT)
  return defaultCodec.decode(bytes, AT)
}

/** A name for each number that does not look like an id. */
function word(number: number): string {
  return String(number).replace(/\d/g, digit => 'abcdefghij'.charAt(Number(digit)))
}

function countCompiled(work: () => void): number {
  const construct = vi.fn((type: FunctionConstructor, source: string[]) => new type(...source))
  vi.stubGlobal('Function', new Proxy(Function, { construct }))
  work()
  vi.unstubAllGlobals()
  return construct.mock.calls.length
}

function heapGrowthBytes(work: () => void): number {
  collectGarbage()
  const before = process.memoryUsage().heapUsed
  work()
  collectGarbage()
  return process.memoryUsage().heapUsed - before
}

it('a fraction in a field of integers does not deprecate the hidden class of a reader', () => {
  // An object literal would share its hidden class with the reader.
  const parcel = (weight: number): object => Object.fromEntries([['weight', weight]])
  const withInteger = roundTrip(parcel(1), 20)
  const withFraction = roundTrip(parcel(1.5))
  expect(haveSameHiddenClass(withInteger, withFraction)).toBe(true)
})

it('rows of one kind share a compiled reader, and dictionaries with ids get none', () => {
  const compiled = countCompiled(() => {
    for (let id = 1_000; id < 1_100; id++) roundTrip({ [`user_${id}`]: { visits: id } }, 5)
  })
  expect(compiled).toBe(1)
})

it('a flood of new shapes compiles nothing, and evicts only idle decoders', { tags: ['long'] }, () => {
  roundTrip({ idle: 1 }, 5)
  roundTrip({ busy: 1 }, 5)
  const compiled = countCompiled(() => {
    for (let i = 0; i < 2_000; i++) {
      roundTrip({ [word(i)]: 1 })
      roundTrip({ busy: 1 })
    }
  })
  expect(compiled).toBe(0)
  expect(countCompiled(() => roundTrip({ idle: 1 }, 5))).toBe(1)
})

it('names that never repeat do not fill the memory', { tags: ['long'] }, () => {
  const grownBytes = heapGrowthBytes(() => {
    for (let i = 0; i < 10_000; i++) {
      const entries = Array.from({ length: 16 }, (_, j) => [word(16 * i + j), j] as const)
      roundTrip(Object.fromEntries(entries))
      roundTrip({ byPath: Object.fromEntries(entries.map(([name, j]) => [`/${name}`, j])) })
    }
  })
  expect(grownBytes).toBeLessThan(16 * 1024 ** 2)
})

it('forged lengths of nested arrays allocate no memory', () => {
  const arrayOf65535 = [0xdc, 0xff, 0xff]
  const bytes = Uint8Array.of(FORMAT.plain, ...Array(500).fill(arrayOf65535).flat())
  collectGarbage()
  const before = process.memoryUsage().heapUsed
  expect(() => defaultCodec.decode(bytes, AT)).toThrow(/damaged/)
  expect(process.memoryUsage().heapUsed - before).toBeLessThan(4 * 1024 ** 2)
})

it('a name does not become code, even if no check has refused it', () => {
  const name = '"]=globalThis.hacked=1;this["\\\n'
  const readers = recordReaders([[name]], () => 7)
  for (let i = 0; i < 10; i++) deepStrictEqual(readers[0]?.(), { [name]: 7 })
  expect('hacked' in globalThis).toBe(false)
})

it.each([
  ['a setter', 'guarded', { set: () => expect.unreachable() }],
  ['a read-only property, as in a frozen prototype', 'readOnly', { value: 0, writable: false }]
])('a field is an own property although Object.prototype has %s', (_, name, descriptor) => {
  const value = { record: { [name]: 1, other: 2 }, map: { [name]: 3, '/': 4 } }
  const bytes = defaultCodec.encode(value, AT)
  Object.defineProperty(Object.prototype, name, { ...descriptor, configurable: true })
  try {
    for (let i = 0; i < 10; i++) deepStrictEqual(defaultCodec.decode(bytes, AT), value)
  } finally {
    Reflect.deleteProperty(Object.prototype, name)
  }
})

it('rows are decoded where code generation is forbidden, and only one compile is attempted', () => {
  const construct = vi.fn(() => {
    throw new EvalError('Code generation from strings disallowed for this context')
  })
  vi.stubGlobal('Function', new Proxy(Function, { construct }))
  const row = { hardened: true, parts: [{ 'content-type': 'a' }] }
  deepStrictEqual(roundTrip(row, 10), row)
  expect(construct).toHaveBeenCalledOnce()
})
