/** The response cache of `lib/docs/integrations/others.md`. */
import { hash } from 'node:crypto'
import type { MiddlewareHandler } from 'hono'
import type { Cache, LoadContext } from '../../../lib/index.ts'

export type Page = { body: Buffer<ArrayBuffer>; headers: Record<string, string> }

export function pageCache(pages: Cache<Page | null, string[]>): MiddlewareHandler {
  return async (c, next) => {
    if (c.req.method !== 'GET' || c.req.header('authorization')) return next()
    let rendering: Promise<void> | undefined
    const render = () => (rendering ??= next())
    const load = async ({ store }: LoadContext<Page | null>) => {
      await render()
      const seconds = sharedSeconds(c.res)
      if (seconds === 0) return null // Other visitors get this result too, so it must not contain a private page.
      store({ ttl: seconds * 1000, tags: c.res.headers.get('cache-tag')?.split(/ *, */) ?? [] })
      const body = Buffer.from(await c.res.clone().arrayBuffer())
      return { body, headers: { ...Object.fromEntries(c.res.headers), etag: `"${hash('sha1', body)}"` } }
    }
    const page = await pages.getOrSet([c.req.url], load).catch(() => null)
    if (!page) return render()
    const isKnown = c.req.header('if-none-match') === page.headers.etag
    c.res = new Response(isKnown ? null : page.body, { status: isKnown ? 304 : 200, headers: page.headers })
  }
}

/** How long a shared cache may keep this response. */
function sharedSeconds({ status, headers }: Response): number {
  const control = headers.get('cache-control') ?? ''
  const isPrivate = /private|no-store|no-cache/i.test(control) || headers.has('set-cookie') || headers.has('vary')
  return status === 200 && !isPrivate ? Number(/s-maxage=(\d+)/.exec(control)?.[1] ?? 0) : 0
}
