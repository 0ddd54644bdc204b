/**
 * One process of a web application, with the real `express-session` or `@fastify/session`. It has no socket, so it runs
 * in virtual time. Its handler does nothing by itself: the test performs the actions of each request, one at a time.
 */
import { IncomingMessage, ServerResponse } from 'node:http'
import { Socket } from 'node:net'
import fastifyCookie from '@fastify/cookie'
import fastifySession from '@fastify/session'
import express from 'express'
import expressSession from 'express-session'
import fastify from 'fastify'
import { callbackOf } from '../../integrations/session/simulated-store.ts'
import type { Action, Setup } from './history.ts'

type Done = (error?: unknown) => void

/** What the sessions of both frameworks have in common. */
export interface Session {
  cookie: { expires?: Date | null; maxAge?: number | null; originalMaxAge?: number | null; sameSite?: unknown }
  user?: string
  note?: string
  /** Only Fastify has it. */
  options?(cookie: object): void
  touch(): void
  save(done: Done): void
  reload(done: Done): void
  regenerate(done: Done): void
  destroy(done: Done): void
}

interface Handled {
  readonly request: { readonly session?: unknown }
  readonly response: { getHeader(name: string): unknown }
  respond(): void
}

export type WebProcess = (request: IncomingMessage, response: ServerResponse) => void

const SECRET = 'a secret of at least thirty-two bytes'
const openRequests = new WeakMap<object, OpenRequest>()
const openRequestOf = (raw: object) => openRequests.get(raw) as OpenRequest

export async function startProcess(setup: Setup, store: object): Promise<WebProcess> {
  const { rolling, resave, saveUninitialized, maxAgeMs } = setup
  const cookie = { secure: false, maxAge: maxAgeMs as number }
  const options = { secret: SECRET, rolling, saveUninitialized, cookie, store: store as never }
  if (setup.framework === 'Express')
    return express()
      .use(expressSession({ ...options, resave, genid: request => openRequestOf(request).nextId() }))
      .use((request, response) => openRequestOf(request).handle({ request, response, respond: () => response.end() }))
  const app = fastify()
  await app.register(fastifyCookie)
  await app.register(fastifySession, { ...options, idGenerator: request => openRequestOf(request?.raw ?? {}).nextId() })
  app.get('/', (request, response) =>
    openRequestOf(request.raw).handle({ request, response, respond: () => response.send() })
  )
  await app.ready()
  return app.routing
}

export class OpenRequest {
  readonly name: string
  /** The message of the error of the last action. */
  failure: string | undefined
  readonly #raw = new IncomingMessage(new Socket())
  readonly #response: ServerResponse
  #handled: Handled | undefined
  #ids = 0

  constructor(name: string) {
    this.name = name
    Object.assign(this.#raw, { method: 'GET', url: '/' })
    this.#response = new ServerResponse(this.#raw)
    openRequests.set(this.#raw, this)
  }

  get session(): Session | undefined {
    return (this.#handled?.request.session ?? undefined) as Session | undefined
  }

  get status(): number | undefined {
    return this.#response.writableEnded ? this.#response.statusCode : undefined
  }

  get setCookie(): string | undefined {
    return [this.#handled?.response.getHeader('set-cookie')].flat().at(-1)?.toString()
  }

  /** Ids depend only on the request, so they are the same in each play of a history. */
  nextId(): string {
    return `${this.name}.${this.#ids++}`
  }

  handle(handled: Handled): void {
    this.#handled = handled
  }

  begin(process: WebProcess, cookie: string): void {
    this.#raw.headers = { cookie }
    process(this.#raw, this.#response)
  }

  perform(action: Action): void {
    const { session } = this
    this.failure = undefined
    if (session === undefined) return
    switch (action.does) {
      case 'logIn':
        session.user = this.name
        return
      case 'change':
        session.note = this.nextId()
        return
      case 'setSameSite':
        return setCookieOptions(session, { sameSite: 'strict' })
      case 'setMaxAge':
        return setCookieOptions(session, action.ms === null ? { maxAge: null, expires: null } : { maxAge: action.ms })
      case 'touch':
        return session.touch()
      case 'pause':
        return
      default: {
        const method = action.does
        this.#await(callbackOf(done => session[method](done)))
      }
    }
  }

  respond(): void {
    this.failure = undefined
    this.#handled?.respond()
  }

  #await(call: Promise<unknown>): void {
    this.failure = 'The call has not ended.'
    call.then(
      () => (this.failure = undefined),
      (error: Error & { code?: string }) => (this.failure = error.code ?? error.message)
    )
  }
}

function setCookieOptions(session: Session, options: object): void {
  if (session.options === undefined) Object.assign(session.cookie, options)
  else session.options(options)
}
