import { expect, it } from 'vitest'
import { isSameOrigin } from '../../../lib/integrations/dashboard/access.ts'

it.each([
  [true, { 'sec-fetch-site': 'same-origin', host: 'a' }],
  [true, { origin: 'http://127.0.0.1:3000', host: '127.0.0.1:3000' }],
  [false, { 'sec-fetch-site': 'cross-site', origin: 'http://a', host: 'a' }],
  [false, { 'sec-fetch-site': 'same-site', host: 'a' }],
  [false, { origin: 'http://127.0.0.1:4000', host: '127.0.0.1:3000' }],
  [false, { origin: 'null', host: '127.0.0.1:3000' }],
  [false, { host: '127.0.0.1:3000' }]
])('an action comes from the dashboard itself: %s for %j', (expected, headers) => {
  expect(isSameOrigin({ headers })).toBe(expected)
})
