import { describe, expect, it } from 'vitest'
import { decodeFailure, encodeFailure, FAILURE_BYTES_MAX } from '../../../../lib/base/codec/errors.ts'

function rebuilt(thrown: unknown) {
  return decodeFailure(encodeFailure(thrown))
}

class NotFound extends Error {
  override name = 'NotFound'
  status = 404
}

describe('a failure of a loader', () => {
  it('keeps name, message, code, and fields that are strings, numbers or booleans', () => {
    const fields = { code: 'E_NONE', table: 'products', isFatal: false }
    const error = rebuilt(Object.assign(new NotFound('no product 42'), fields, { detail: { id: 42 }, ids: [42] }))
    expect(error).toBeInstanceOf(Error)
    expect(error.name).toBe('NotFound')
    expect(error.message).toBe('no product 42')
    expect({ ...error }).toEqual({ ...fields, status: 404 })
    expect(String(error)).toBe('NotFound: no product 42')
  })

  it('is the same after a second journey', () => {
    const once = rebuilt(Object.assign(new NotFound('x'), { code: 7, cause: new Error('inner') }))
    const twice = decodeFailure(encodeFailure(once))
    expect(encodeFailure(twice)).toBe(encodeFailure(once))
  })

  it('keeps three causes', () => {
    let chain: Error | undefined
    for (const n of [5, 4, 3, 2, 1, 0]) chain = new Error(`level ${n}`, { cause: chain })
    const messages: string[] = []
    for (let error: unknown = rebuilt(chain); error instanceof Error; error = error.cause) messages.push(error.message)
    expect(messages).toEqual(['level 0', 'level 1', 'level 2', 'level 3'])
  })

  it('has the first error of a SuppressedError as its cause', () => {
    const error = rebuilt(new SuppressedError(new Error('release failed'), new NotFound('no such table')))
    expect(error.cause).toMatchObject({ name: 'NotFound', message: 'no such table' })
    expect(rebuilt(Object.assign(new Error('muted'), { suppressed: true })).cause).toBeUndefined()
  })

  it('shows where the loader failed, not where the error was rebuilt', () => {
    function failingLoader(): Error {
      return new Error('deep')
    }
    expect(rebuilt(failingLoader()).stack).toContain('failingLoader')
    expect(rebuilt(failingLoader()).stack).not.toContain('decodeFailure')
    expect(rebuilt('text').stack).toBe('Error: text')
  })

  it.each([
    ['a string', 'no luck', 'no luck'],
    ['nothing', undefined, 'the loader threw undefined'],
    ['null', null, 'the loader threw null'],
    ['a number', 404, 'the loader threw 404'],
    ['a symbol', Symbol('x'), 'the loader threw Symbol(x)'],
    ['an object', { message: 'plain' }, 'plain'],
    ['a code without a message', Object.assign(new AggregateError([]), { code: 'ECONNREFUSED' }), 'ECONNREFUSED'],
    ['an empty object', {}, 'the loader threw a value without a message'],
    ['a function', () => 1, 'the loader threw a value without a message']
  ])('tells %s that was thrown', (_, thrown, message) => {
    expect(rebuilt(thrown).message).toBe(message)
  })

  it('leaves out what may hold credentials', () => {
    const headers = { authorization: 'hunter2' }
    const objects = { config: { auth: { password: 'hunter2' } }, meta: { headers }, client: new NotFound('hunter2') }
    const texts = { request: 'GET / HTTP/1.1\nAuthorization: hunter2', headers: 'Authorization: hunter2' }
    const error = Object.assign(new Error('x'), objects, texts, { ok: 1 })
    expect(encodeFailure(error)).not.toContain('hunter2')
    expect({ ...rebuilt(error) }).toEqual({ ok: 1 })
  })

  it('is rebuilt from a string of nothing but brackets', () => {
    const depth = FAILURE_BYTES_MAX / 2 - 50
    const error = decodeFailure(`{"message":"x","deep":${'['.repeat(depth)}${']'.repeat(depth)}}`)
    expect([error.message, { ...error }]).toEqual(['x', {}])
  })

  it('survives getters that throw, proxies that refuse and circles', () => {
    const trap = new Error('trap')
    const get = (): never => {
      throw new Error('gotcha')
    }
    for (const name of ['stack', 'name', 'message', 'code', 'cause', 'extra'])
      Object.defineProperty(trap, name, { enumerable: true, get })
    expect(rebuilt(trap).message).toBe('the loader threw a value without a message')
    const { proxy, revoke } = Proxy.revocable({}, {})
    revoke()
    expect(rebuilt(proxy).message).toContain('the loader')
    expect(rebuilt(Object.assign(new Error('x'), { proxy })).message).toBe('x')
    const circle = new Error('circle') as Error & { self?: unknown }
    circle.self = { circle }
    circle.cause = circle
    expect(rebuilt(circle).message).toBe('circle')
  })

  it('fits its bound whatever is thrown, and keeps the beginning of the message', () => {
    const wide = Object.fromEntries(Array.from({ length: 500 }, (_, i) => [`field${i}`, '€'.repeat(5000)]))
    for (const text of ['x', '€', '😀', '\u0000', '"', '\ud800']) {
      const cause = Object.assign(new Error(text.repeat(50_000)), wide)
      const encoded = encodeFailure(Object.assign(new Error(text.repeat(50_000), { cause }), wide))
      expect(Buffer.byteLength(encoded)).toBeLessThanOrEqual(FAILURE_BYTES_MAX)
      expect(decodeFailure(encoded).message.startsWith(text.toWellFormed())).toBe(true)
    }
  })

  it('pollutes no prototype and hides no method', () => {
    const evil =
      '"__proto__":{"polluted":1},"constructor":{"prototype":{"polluted":1}},"toString":"x","valueOf":1,"fine":1'
    const error = decodeFailure(`{"name":"E","message":"m",${evil},"code":{"__proto__":{"polluted":1}}}`)
    expect(({} as Record<string, unknown>).polluted).toBeUndefined()
    expect(error.polluted).toBeUndefined()
    expect(Object.getPrototypeOf(error)).toBe(Error.prototype)
    expect({ ...error }).toEqual({ fine: 1 })
    expect(Object.hasOwn(error, '__proto__')).toBe(false)
    expect(`${error}`).toBe('E: m')
  })

  it.each([
    '',
    '}{',
    'null',
    '7',
    '"text"',
    '[]',
    '{}',
    '{"name":7,"message":[],"stack":{},"cause":"x","code":null}',
    '['.repeat(5000),
    `"${'x'.repeat(9000)}"`
  ])('makes an error of any string: %#', text => {
    const error = decodeFailure(text)
    expect(error).toBeInstanceOf(Error)
    expect(error.name).toBe('Error')
    expect(typeof error.message).toBe('string')
  })
})
