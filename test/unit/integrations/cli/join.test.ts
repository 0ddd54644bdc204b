import { expect, it } from 'vitest'
import { regionsIn } from '../../../../lib/integrations/cli/join.ts'

it('join finds each address of other regions', async () => {
  const regions = regionsIn('us=10.1.0.5:7700, us=10.1.0.6:7700,ap=10.2.0.5:7700')
  const signal = new AbortController().signal
  const found = Object.entries(regions).map(async ([region, sources]) => {
    const addresses = await Promise.all(
      sources.map(source => (typeof source === 'function' ? source() : source.find({ signal })))
    )
    return [region, addresses.flat()]
  })
  expect(await Promise.all(found)).toEqual([
    ['us', ['10.1.0.5:7700', '10.1.0.6:7700']],
    ['ap', ['10.2.0.5:7700']]
  ])
})

it('join takes a region that has the name of a property of all objects', () => {
  expect(Object.keys(regionsIn('constructor=10.1.0.5:7700'))).toEqual(['constructor'])
})

it.each(['10.1.0.5:7700', 'us=', ''])('join refuses the regions "%s"', text => {
  expect(() => regionsIn(text)).toThrow('like us=10.1.0.5:7700')
})
