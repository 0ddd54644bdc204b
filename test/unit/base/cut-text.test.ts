import { describe, expect, it } from 'vitest'
import { cutText } from '../../../lib/base/cut-text.ts'

describe('text', () => {
  it('cuts between characters', () => {
    expect(cutText('abcdef', 6)).toBe('abcdef')
    expect(cutText('abcdefg', 6)).toBe('abcde…')
    expect(cutText('abcd😀fg', 6)).toBe('abcd…')
  })
})
