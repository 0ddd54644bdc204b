/**
 * The class for pages, route handlers, `fetch` and images, as cacheHandler of Next wants it. Next makes an object of it
 * for each request.
 */
import type { LoadContext } from '../../index.ts'
import { shortKey } from '../shared/short-key.ts'
import {
  Build,
  type BuildContext,
  type CacheControl,
  type ReadContext,
  type ResponseValue,
  type StoredResponse
} from './build.ts'
import { type Joined, type NextMesh, replace } from './next-mesh.ts'
import type { Durations, KnownRevalidations } from './revalidations.ts'
import { nowMs, ttlOf } from './times.ts'

/** Keys whose first `get` a handler remembers. The handler for images lives as long as its process. */
const ASKED_MAX = 4_096

/** `beganAt`: its render has read no data before this time. A page of the build has neither field. */
type MeshResponse = StoredResponse & { readonly beganAt?: number; readonly known?: KnownRevalidations }

interface WriteContext {
  /** True for the result of `fetch` or `unstable_cache`. */
  readonly fetchCache?: boolean
  /** The tags of such a result. */
  readonly tags?: string[]
  readonly cacheControl?: CacheControl
}

interface ResponseCache {
  get(key: string, context: ReadContext): Promise<StoredResponse | null>
  set(key: string, value: ResponseValue, context: WriteContext): Promise<void>
  revalidateTag(tags: string | readonly string[], durations?: Durations): Promise<void>
  resetRequestCache(): void
}

export type ResponseHandler = new (context: BuildContext) => ResponseCache

export function responseHandler(mesh: NextMesh): ResponseHandler {
  return class implements ResponseCache {
    readonly #build: Build
    /** Next asks for a key before it renders. A revalidation from then on must invalidate the result. */
    readonly #askedAt = new Map<string, number>()
    /** This time counts if Next has asked another handler of the request, or none. */
    readonly #madeAt = nowMs()

    constructor(context: BuildContext) {
      this.#build = buildOf(context)
    }

    async get(key: string, context: ReadContext): Promise<StoredResponse | null> {
      if (this.#askedAt.size >= ASKED_MAX) this.#askedAt.clear()
      if (!this.#askedAt.has(key)) this.#askedAt.set(key, nowMs())
      const built = this.#build.has(context) ? () => this.#build.page(key, context) : undefined
      const shell = context.isFallback ? await built?.() : undefined
      if (shell?.value?.html === '') return neverOld(shell)
      const storedKey = this.#keyOf(key, context.kind === 'FETCH')
      const usable = await mesh.attempt(joined => usableResponse(joined, storedKey, context, built))
      return usable ?? null
    }

    async set(key: string, value: ResponseValue, context: WriteContext): Promise<void> {
      const { fetchCache = false, tags = [], cacheControl } = context
      const storedKey = this.#keyOf(key, fetchCache)
      const beganAt = this.#askedAt.get(key) ?? this.#madeAt
      this.#askedAt.delete(key)
      const response = { value, lastModified: nowMs(), ...(cacheControl && { cacheControl }) }
      await mesh.attempt(async joined => {
        const known = joined.revalidations.knownSince(tagsOf(value, { tags }), beganAt)
        await replace(
          responsesOf(joined),
          storedKey,
          { ...response, beganAt, known },
          { ttl: ttlOf(cacheControl?.expire) }
        )
      })
      // The new page may be evicted, and that of the build must not come back then. Only `pages/` has the value null.
      const asRead = { ...context, kind: value?.kind ?? 'PAGES' }
      if (this.#build.has(asRead) && (await this.#build.page(key, asRead)))
        await mesh.attempt(({ revalidations }) => revalidations.add([storedKey]))
    }

    async revalidateTag(tags: string | readonly string[], durations?: Durations): Promise<void> {
      const { revalidations } = await mesh.joined()
      await revalidations.revalidate([tags].flat(), durations)
    }

    resetRequestCache(): void {}

    /** A page names the scripts of its build, so another build cannot use it. Fetched data has no build. */
    #keyOf(key: string, isFetched: boolean): string {
      return shortKey(isFetched ? key : `${this.#build.id}:${key}`)
    }
  }
}

/** Next makes a shell without content during the build only. Later it fails, so such a shell must not get old. */
function neverOld(shell: StoredResponse): StoredResponse {
  return { ...shell, lastModified: nowMs(), cacheControl: { revalidate: false, expire: undefined } }
}

type ReadBuilt = () => Promise<StoredResponse | undefined>

async function usableResponse(
  joined: Joined,
  key: string,
  context: ReadContext,
  built: ReadBuilt | undefined
): Promise<StoredResponse | undefined> {
  const responses = responsesOf(joined)
  const response: MeshResponse | undefined = await (built === undefined
    ? responses.get(key)
    : responses.getOrSet(key, loaderOf(joined, key, built)))
  if (response === undefined) return undefined
  const { value, lastModified, beganAt = lastModified, known } = response
  const state = await joined.revalidations.stateOf(tagsOf(value, context), beganAt, known)
  if (state === 'expired') return undefined
  return state === 'stale' ? stale(response) : response
}

/** Until a page is rendered again, the mesh has it from the build. Its key is the tag that says so. */
function loaderOf({ revalidations }: Joined, key: string, built: ReadBuilt) {
  return async ({ store }: LoadContext): Promise<StoredResponse | undefined> => {
    const page = await built()
    const isUsable = page !== undefined && (await revalidations.stateOf([key], page.lastModified)) === 'fresh'
    store(isUsable && { ttl: ttlOf(page.cacheControl?.expire) })
    return isUsable ? page : undefined
  }
}

function tagsOf(value: ResponseValue, { tags = [], softTags = [] }: Partial<ReadContext>): string[] {
  const ofPage = value?.headers?.['x-next-cache-tags']
  return [...tags, ...softTags, ...(typeof ofPage === 'string' ? ofPage.split(',') : [])]
}

/**
 * Next uses a stale response once more, and makes a new one in the background. It has no field for that. So a page looks
 * as if it was fresh for a second that has passed, and fetched data looks very old.
 */
function stale(response: StoredResponse): StoredResponse {
  if (response.value?.kind === 'FETCH') return { ...response, lastModified: 1 }
  return {
    ...response,
    lastModified: Math.min(response.lastModified, nowMs() - 2_000),
    cacheControl: { expire: response.cacheControl?.expire, revalidate: 1 }
  }
}

/** Next makes a handler for each request, and all of them have the same build. */
const builds = new Map<string | undefined, Build>()

function buildOf(context: BuildContext): Build {
  const { serverDistDir } = context
  const build = builds.get(serverDistDir) ?? new Build(context)
  builds.set(serverDistDir, build)
  return build
}

function responsesOf(joined: Joined) {
  return joined.cacheOf<MeshResponse>('next-responses')
}
