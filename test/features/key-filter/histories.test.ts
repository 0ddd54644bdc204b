/** Random histories of the key filter, in the project `few-partitions`. */
import { describe, expect } from 'vitest'
import { withSeeds } from '../../support/seeds.ts'
import { expectNoWrongDenial, history } from './history.ts'

describe('a key filter in a random history', () => {
  withSeeds('denies no key that is confirmed to exist', { from: 5_000, count: 6, isLong: true }, expectNoWrongDenial)

  withSeeds('denies none either while members are starved', { from: 6_000, count: 2, isLong: true }, async seed => {
    expect((await history(seed, true)).wrong.slice(0, 5)).toEqual([])
  })
})
