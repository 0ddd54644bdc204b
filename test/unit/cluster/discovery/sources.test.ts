import { describe, expect, it } from 'vitest'
import { asSource, expandRange, seeds } from '../../../../lib/cluster/discovery/sources.ts'
import { refusalOf } from '../../../support/refusal.ts'

const signal = new AbortController().signal

describe('seeds', () => {
  it('are addresses, and a range of ports becomes one address for each port', () => {
    const source = seeds(['a:1', '[::1]:7700-7702'])
    expect(source.addresses).toEqual(['a:1', '[::1]:7700', '[::1]:7701', '[::1]:7702'])
  })

  it('may be a string, as from an environment variable', () => {
    expect(seeds('a:1').addresses).toEqual(['a:1'])
    expect(seeds(' a:1, b:7-8,\n').addresses).toEqual(['a:1', 'b:7', 'b:8'])
  })

  it.each([undefined, '', ' , '])('%j is refused, and the error says what to write', missing => {
    expect(() => seeds(missing)).toThrow("Write seeds('10.0.0.5:7700, 10.0.0.6:7700')")
  })

  it.each(['a', 'a:', ':1', 'a:0', 'a:65536', 'a:9-8', 'a:1-400', 'a:1-', 'a:x', ''])(
    '%s is refused with an example',
    address => {
      const { code, message } = refusalOf(() => seeds([address]))
      expect(code).toBe('ERR_MESH_OPTION')
      expect(message).toContain("Write it like '10.0.0.5:7700'")
    }
  )

  it.each(['::1:7700', 'http://a:7700', ' a:7700', 'a:1,b:1', '[10.0.0.5]:7700', '[host]:7700'])(
    '"%s" is refused, because no dial takes it',
    address => {
      expect(refusalOf(() => seeds([address])).code).toBe('ERR_MESH_OPTION')
    }
  )

  it('of one port stay as they are', () => {
    expect(expandRange('host.name:7700')).toEqual(['host.name:7700'])
    expect(expandRange('h:1-256')).toHaveLength(256)
  })
})

describe('a function as source', () => {
  it('has its own name, and a source stays as it is', async () => {
    const find = (): string[] => ['a:1']
    expect(asSource(find).name).toBe('find')
    expect(await asSource(find).find({ signal })).toEqual(['a:1'])
    const source = seeds(['a:1'])
    expect(asSource(source)).toBe(source)
  })

  it('names nobody if it returns nothing', async () => {
    expect(await asSource((() => undefined) as never).find({ signal })).toEqual([])
  })
})
