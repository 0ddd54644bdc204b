/** The store for undici of `lib/docs/integrations/others.md`. */
import { Writable } from 'node:stream'
import type { cacheStores } from 'undici'
import type { Cache } from '../../../lib/index.ts'

type Store = Pick<InstanceType<typeof cacheStores.MemoryCacheStore>, 'get' | 'createWriteStream' | 'delete'>
export type Page = Awaited<ReturnType<Store['get']>>

export function meshStore(pages: Cache<Page, string[]>): Store {
  const skip = () => undefined // If the mesh does not answer, nothing is cached.
  return {
    async get({ origin, method, path, headers = {} }) {
      const page = await pages.get([origin, method, path]).catch(skip)
      const isOther = Object.entries(page?.vary ?? {}).some(([name, value]) => (headers[name] ?? null) !== value)
      return isOther ? undefined : page
    },
    createWriteStream({ origin, method, path }, response) {
      const chunks: Buffer[] = []
      let bytes = 0
      return new Writable({
        write(chunk: Buffer, _, done) {
          bytes += chunk.length
          // A body that is too large for the cache must not pile up in memory.
          if (bytes > 1_000_000) this.destroy()
          else chunks.push(chunk)
          done()
        },
        final(done) {
          const page = { ...response, body: Buffer.concat(chunks) } as Page
          pages.set([origin, method, path], page, { expiresAt: response.deleteAt }).catch(skip)
          done()
        }
      })
    },
    delete: ({ origin, method, path }) => pages.delete([origin, method, path]).then(skip, skip)
  }
}
