import { describe, expect, it } from 'vitest'
import { decodeTags, encodeTags } from '../../../../lib/base/codec/tags.ts'

describe('tags', () => {
  it('come back each once, in string order', () => {
    expect(decodeTags(encodeTags(['b', 'ä', 'a', 'b'], 'tags'))).toEqual(['a', 'b', 'ä'])
    expect([encodeTags(undefined, 'tags').length, encodeTags([], 'tags').length]).toEqual([0, 0])
  })

  it('keep a byte order mark, so that no tag becomes empty and stands for all', () => {
    expect(decodeTags(encodeTags(['\ufeff', '\ufeffa'], 'tags'))).toEqual(['\ufeff', '\ufeffa'])
  })

  it.each([
    ['one string', 'a'],
    ['an empty one', ['']],
    ['a number', [1]],
    ['half a character', ['\ud800']],
    ['one too long', ['x'.repeat(201)]],
    ['too many', Array.from({ length: 65 }, (_, i) => `t${i}`)]
  ])('refuse %s and say what to write', (_, tags) => {
    expect(() => encodeTags(tags, 'the tags')).toThrow(
      /Expected the tags to be at most 64 well-formed strings .* Write tags: \['user:42'\]/
    )
  })

  it('name the wrong one, even if it is a hole', () => {
    expect(() => encodeTags(['a', 42], 'the tags')).toThrow('got 42 (number) at [1]')
    expect(() => encodeTags(new Array(2), 'the tags')).toThrow('got undefined at [0]')
  })

  it('gives what can be read of other bytes', () => {
    expect(decodeTags(Uint8Array.of(200, 65, 66))).toEqual(['AB'])
  })
})
