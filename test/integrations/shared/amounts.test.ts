import { expect, it } from 'vitest'
import { sizeText, timeText } from '../../../lib/integrations/shared/amounts.ts'

it('writes times and sizes in their largest unit', () => {
  const times = [-3, 0, 999, 1_000, 59_999, 60_000, 7_200_000, 172_800_000]
  expect(times.map(timeText)).toEqual(['0 ms', '0 ms', '999 ms', '1 s', '59 s', '1 min', '2 h', '2 d'])
  const sizes = [0, 1_023, 1_536, 64 * 1024 ** 2, 1024 ** 5]
  expect(sizes.map(sizeText)).toEqual(['0 B', '1,023 B', '1.5 KB', '64 MB', '1,024 TB'])
})
