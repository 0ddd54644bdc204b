/** The session of each user in `npm run bench -- sessions`. */
export const USER = {
  id: 42,
  name: 'Ada Lovelace',
  roles: ['customer'],
  cart: [{ id: 7, count: 2 }],
  csrf: 'x'.repeat(40)
}
export const COOKIE_SECRET = 'secret'
export const MAX_AGE_MS = 3_600_000
