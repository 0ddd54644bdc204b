import { Hono } from 'hono'
import { expect, it } from 'vitest'
import { formed, times } from '../../support/scenario.ts'
import { type Page, pageCache } from './hono-page-cache.ts'
import { expectPrinted } from './printed.ts'

const SHARED = { 'cache-control': 's-maxage=60', 'cache-tag': 'home, news' }

/** Three processes of a site whose page takes 300 ms, and shows the cookie of its visitor. */
async function startSite(seed: number, headers: Record<string, string>) {
  const t = await formed(3, { seed })
  const caches = t.meshes.map(mesh => mesh.cache<Page | null, string[]>('pages', { ttl: '1m' }))
  const rendered: string[] = []
  const apps = caches.map(pages =>
    new Hono().use(pageCache(pages)).get('/', async c => {
      const visitor = c.req.header('cookie') ?? ''
      rendered.push(visitor)
      await t.sleep('300ms')
      return c.text(visitor, 200, headers)
    })
  )
  const visit = async (i: number, more: Record<string, string> = {}) =>
    (apps[i % 3] as Hono).request('/', { headers: { cookie: `user=${i}`, ...more } })
  const visitAll = () => t.until(Promise.all(times(30, async i => (await visit(i)).text())))
  return { t, caches, rendered, visit, visitAll }
}

it('renders a shared page once for all visitors, until its tag is invalidated', async () => {
  const { t, caches, rendered, visitAll } = await startSite(14_581, SHARED)
  expect(new Set(await visitAll()).size).toBe(1)
  await visitAll()
  expect(rendered).toHaveLength(1)
  await t.until(Promise.resolve(caches[1]?.invalidateTag('news')))
  await visitAll()
  expect(rendered).toHaveLength(2)
})

it.each([
  {},
  { ...SHARED, 'set-cookie': 'seen=1' },
  { ...SHARED, vary: 'cookie' },
  { 'cache-control': 'private, s-maxage=60' }
])('gives each visitor their own page with the headers %j', async headers => {
  const { rendered, visitAll } = await startSite(14_582, headers)
  expect(await visitAll()).toEqual(times(30, i => `user=${i}`))
  expect(rendered).toHaveLength(30)
})

it('answers 304 to a visitor who has the page', async () => {
  const { t, visit } = await startSite(14_583, SHARED)
  const etag = (await t.until(visit(0))).headers.get('etag') as string
  expect((await t.until(visit(1, { 'if-none-match': etag }))).status).toBe(304)
})

it('is the recipe that the guide shows', () => expectPrinted('hono-page-cache.ts'))
