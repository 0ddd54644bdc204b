/**
 * The word that opens the page. No header proves that a visitor sits at this machine, because a proxy may add none. So
 * the page asks for something that only the operator has.
 *
 * The word comes from the secret of the mesh. So all processes accept it, whichever of them a load balancer asks, and
 * `npx cachemesh token` computes it.
 *
 *   address with #word ─▶ script of `locked.html` ─▶ header `cachemesh-word` ─▶ cookie ─▶ all other requests
 *
 * A browser never sends the part after the #. So neither a server nor a proxy can write the word into its log.
 */
import { createHash, timingSafeEqual } from 'node:crypto'
import type { Mesh } from '../../index.ts'
import { entrance, lockedPage, text } from './responses.ts'
import type { Visit, Visitor } from './visit.ts'

/** Lets in visitors who know the word. */
export class Lock {
  readonly #mesh: Pick<Mesh, 'name' | 'secretsFor'>
  #words: Promise<readonly string[]> | undefined

  constructor(mesh: Pick<Mesh, 'name' | 'secretsFor'>) {
    this.#mesh = mesh
  }

  /** The word for new visitors. While the secret of the mesh is replaced, the page accepts the one before it too. */
  async word(): Promise<string> {
    return (await this.#accepted())[0] as string
  }

  /** Answers a visitor who has not shown the word yet. Returns undefined for all others. */
  async answer({ headers, method, name }: Visit): Promise<Response | undefined> {
    const words = await this.#accepted()
    const given = headers['cachemesh-word']
    // The browser says whether it uses HTTPS. The socket does not, because a proxy may end the encryption.
    const secure = String(headers.origin).startsWith('https:') ? '; Secure' : ''
    if (typeof given === 'string' && isOneOf(words, given)) return entrance(`${this.#cookieName()}=${given}${secure}`)
    if (wordsInCookies(headers).some(word => isOneOf(words, word))) return undefined
    if (method === 'GET' && !name) return lockedPage()
    return text(403, 'The dashboard opens only with its word. This command prints the word: npx cachemesh token')
  }

  #accepted(): Promise<readonly string[]> {
    this.#words ??= this.#mesh.secretsFor('dashboard')
    return this.#words
  }

  /** Browsers do not tell the ports of a host apart. So the pages of two meshes need cookies with two names. */
  #cookieName(): string {
    return `cachemesh-${createHash('sha256').update(this.#mesh.name).digest('hex').slice(0, 8)}`
  }
}

function wordsInCookies({ cookie = '' }: Visitor['headers']): string[] {
  const cookies = String(cookie).matchAll(/(?:^|; *)cachemesh[\w-]*=(\w+)/g)
  return [...cookies].map(([, word]) => word as string)
}

/** The time that this takes tells nothing about the words. */
function isOneOf(words: readonly string[], given: string): boolean {
  const hashOf = (text: string): Buffer => createHash('sha256').update(text).digest()
  return words.map(word => timingSafeEqual(hashOf(word), hashOf(given))).includes(true)
}
