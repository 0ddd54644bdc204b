/**
 * Reads the output of `next build`: its id, and its prerendered pages. Only Next's default cache handler reads these
 * pages, so a custom handler must load them itself. Their file format is undocumented, so this file uses the class of
 * the default handler.
 *
 * The class is internal to Next. If a version has moved it, a warning says so, and `test/e2e/next` fails.
 */
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'

const READER = 'next/dist/server/lib/incremental-cache/file-system-cache'
/** The kinds of entries that a build contains. It has no fetched data and no images. */
const KINDS = new Set(['APP_PAGE', 'APP_ROUTE', 'PAGES'])

/** The part of `IncrementalCacheValue` of Next that the handler reads. Null stands for a page that does not exist. */
export type ResponseValue = {
  readonly kind: string
  readonly headers?: Readonly<Record<string, unknown>>
  readonly html?: string
} | null

export interface CacheControl {
  readonly revalidate: number | false
  readonly expire: number | undefined
}

export interface StoredResponse {
  readonly value: ResponseValue
  /** In milliseconds since 1970. */
  readonly lastModified: number
  readonly cacheControl?: CacheControl
}

export interface ReadContext {
  readonly kind: string
  /** True for a shell: a page for all values of a parameter, like `/post/[id]`. */
  readonly isFallback?: boolean
  readonly tags?: readonly string[]
  readonly softTags?: readonly string[]
}

/** The part of `CacheHandlerContext` of Next that belongs to the build, and not to a request. */
export interface BuildContext {
  /** The functions with which Next reads files. */
  readonly fs?: object
  readonly serverDistDir?: string
}

interface Reader {
  get(key: string, context: ReadContext): Promise<StoredResponse | null>
}

const NO_PAGES: Reader = { get: async () => null }

export class Build {
  /** Empty in a development server, which has no build. */
  readonly id: string
  readonly #fs: object | undefined
  readonly #serverDistDir: string
  #reader: Reader | undefined

  constructor({ fs, serverDistDir = '' }: BuildContext) {
    this.#fs = fs
    this.#serverDistDir = serverDistDir
    this.id = idOf(serverDistDir)
  }

  has({ kind }: ReadContext): boolean {
    return this.id !== '' && KINDS.has(kind)
  }

  async page(key: string, context: ReadContext): Promise<StoredResponse | undefined> {
    this.#reader ??= readerOf(this.#serverDistDir, this.#fs)
    return (await this.#reader.get(key, context)) ?? undefined
  }
}

function idOf(serverDistDir: string): string {
  try {
    return readFileSync(join(serverDistDir, '..', 'BUILD_ID'), 'utf8')
  } catch {
    return ''
  }
}

/** The reader keeps nothing in memory and writes no file. The mesh does the rest. */
function readerOf(serverDistDir: string, fs: object | undefined): Reader {
  try {
    const { default: FileSystemCache } = createRequire(join(serverDistDir, 'build.js'))(READER)
    return new FileSystemCache({ fs, serverDistDir, revalidatedTags: [], flushToDisk: false, maxMemoryCacheSize: 0 })
  } catch (error) {
    process.emitWarning(
      `cachemesh cannot read the pages of next build, because this version of Next.js has another structure. Pages are rendered again, and those like /post/[id] may fail with status 500. Look for a newer cachemesh, or use Next.js 16.5. The cause: ${(error as Error).message}`,
      { code: 'CACHEMESH_NEXT_BUILD' }
    )
    return NO_PAGES
  }
}
