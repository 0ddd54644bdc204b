/** The handler of the dashboard on real servers of Node, with a mesh that is made up. */
import { createServer, type IncomingMessage, type RequestListener, type Server, type ServerResponse } from 'node:http'
import http2 from 'node:http2'
import type { AddressInfo } from 'node:net'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { MeshError } from '../../../lib/base/errors.ts'
import { type DashboardOptions, dashboard } from '../../../lib/integrations/dashboard/dashboard.ts'
import { VIEWERS_MAX } from '../../../lib/integrations/dashboard/viewers.ts'
import { FakeMesh, memberOf, reportOf } from './fake-mesh.ts'

const servers: Server[] = []
const mesh = new FakeMesh()

afterEach(async () => {
  for (const server of servers.splice(0)) {
    server.closeAllConnections()
    server.close()
  }
})

async function serving(listener: RequestListener): Promise<string> {
  const server = createServer(listener)
  servers.push(server)
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

/** A dashboard for everybody. `token.test.ts` is about the access token that it needs otherwise. */
function page(options?: DashboardOptions): Promise<string> {
  return serving(dashboard(mesh.asMesh(), { authorize: () => true, ...options }))
}

describe('the dashboard', () => {
  it('consists of files that load nothing from elsewhere', async () => {
    const address = await page()
    const html = await fetch(`${address}/cachemesh`)
    expect(html.url).toBe(`${address}/cachemesh/`)
    expect(html.headers.get('content-security-policy')).toContain("default-src 'none'; script-src 'self'")
    const files = [...(await html.text()).matchAll(/(?:src|href)="([^"]+)"/g)].map(match => match[1] as string)
    expect(files).toContain('uplot.js')
    for (const file of files) expect((await fetch(new URL(file, html.url))).status, file).toBe(200)
  })

  it.each(['none.js', '../dashboard.ts', '%2e%2e/dashboard.ts', 'page.css/', 'constructor'])(
    'has no file %s',
    async name => {
      expect((await fetch(`${await page()}/cachemesh/${name}`)).status).toBe(404)
    }
  )

  it('leaves other requests to the application', async () => {
    const handler = dashboard(mesh.asMesh(), { path: '/admin/mesh/', authorize: () => true })
    const address = await serving((asked, response) => {
      if (!handler(asked, response)) response.end('the shop')
    })
    expect(await (await fetch(`${address}/admin/meshes`)).text()).toBe('the shop')
    expect((await fetch(`${address}/admin/mesh`)).status).toBe(200)
    const next = vi.fn()
    // Express declares its handlers like this.
    const middleware: (...of: [IncomingMessage, ServerResponse, () => void]) => void | Promise<void> = handler
    middleware({ url: '/', headers: {}, socket: {} } as never, {} as never, next)
    expect(next).toHaveBeenCalledOnce()
  })

  it('answers all requests of a server that has no other listener', async () => {
    const address = await page()
    expect((await fetch(address)).url).toBe(`${address}/cachemesh/`)
    expect((await fetch(`${address}/any`)).status).toBe(404)
  })

  it('gives somebody who names no key one that exists, and only of caches that exist', async () => {
    const address = await page()
    const explain = (cache: string) => fetch(`${address}/cachemesh/explain?cache=${cache}`)
    expect(await (await explain('products')).json()).toEqual({ example: ['berlin', 42] })
    expect((await explain('prodcts')).status).toBe(404)
  })

  it('works with web-standard requests', async () => {
    const { fetch: answer } = dashboard(mesh.asMesh(), { authorize: ({ headers }) => headers.from === 'me' })
    expect((await answer(new Request('http://localhost/cachemesh/stats'))).status).toBe(401)
    const response = await answer(new Request('http://localhost/cachemesh/stats', { headers: { from: 'me' } }))
    expect(await response.json()).toMatchObject({ mesh: 'shop', members: [{ name: 'web[1]' }] })
  })
})

describe('access', () => {
  it('is what authorize says, and only true opens the dashboard', async () => {
    const authorize = vi.fn(({ headers }) => headers.authorization === 'me' || (headers.authorization as never))
    const address = `${await page({ authorize })}/cachemesh/stats`
    const refused = await fetch(address, { headers: { authorization: 'somebody' } })
    expect([refused.status, refused.headers.get('www-authenticate')?.slice(0, 5)]).toEqual([401, 'Basic'])
    expect((await fetch(address, { headers: { authorization: 'me' } })).status).toBe(200)
  })

  it('is refused if authorize fails', async () => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    const authorize = () => Promise.reject(new Error('no session store'))
    expect((await fetch(`${await page({ authorize })}/cachemesh/stats`)).status).toBe(500)
    expect(String(warn.mock.calls[0]?.[0])).toContain('no session store')
  })
})

describe('an action', () => {
  const press = (address: string, label: string, init: RequestInit = {}): Promise<Response> =>
    fetch(`${address}/cachemesh/actions?run=${label}`, { method: 'POST', headers: { origin: address }, ...init })

  it('runs once at a time, and returns its result', async () => {
    let finish = (_: string): void => {}
    const run = vi.fn(() => new Promise<string>(resolve => (finish = resolve)))
    const address = await page({ actions: { run } })
    const first = press(address, 'run')
    await vi.waitFor(() => expect(run).toHaveBeenCalledOnce())
    expect((await press(address, 'run')).status).toBe(409)
    finish('all is well')
    expect(await (await first).text()).toBe('all is well\n')
    expect(run).toHaveBeenCalledOnce()
  })

  it('needs POST from the dashboard itself, and a known label', async () => {
    const run = vi.fn(async () => '')
    const address = await page({ actions: { run } })
    expect((await press(address, 'run', { method: 'GET' })).status).toBe(405)
    expect((await press(address, 'run', { headers: { origin: 'http://evil.example' } })).status).toBe(403)
    expect((await press(address, 'constructor')).status).toBe(404)
    expect(run).not.toHaveBeenCalled()
  })

  it('that fails tells why', async () => {
    const fail = () => Promise.reject(new Error('the plug is stuck'))
    const response = await press(await page({ actions: { fail } }), 'fail')
    expect([response.status, await response.text()]).toEqual([500, "'fail' failed: the plug is stuck\n"])
  })

  it('that needs the mesh while it cannot serve may be tried again', async () => {
    const fail = () => Promise.reject(new MeshError('ERR_MESH_UNAVAILABLE', 'The others are away.'))
    const response = await press(await page({ actions: { fail } }), 'fail')
    expect([response.status, await response.text()]).toEqual([503, "'fail' failed: The others are away.\n"])
  })
})

describe('live events', () => {
  it('come from one sampler for all viewers, which stops with the last one', { tags: ['long'] }, async () => {
    const address = await page()
    const askedBefore = mesh.asked
    const stop = new AbortController()
    const open = () => fetch(`${address}/cachemesh/events`, { signal: stop.signal })
    const viewers = await Promise.all(Array.from({ length: VIEWERS_MAX }, open))
    expect((await open()).status).toBe(503)
    expect(await textUntil(viewers[0] as Response, 'event: sample')).toContain('"mesh":"shop"')
    mesh.emit('join', memberOf(7))
    expect(await textUntil(viewers[1] as Response, 'has joined')).toContain('web[7]')
    expect(mesh.asked - askedBefore).toBeLessThanOrEqual(3)
    stop.abort()
    await vi.waitFor(async () => {
      const asked = mesh.asked
      await new Promise(resolve => setTimeout(resolve, 1_200))
      expect(mesh.asked).toBe(asked)
    }, 10_000)
  })

  it('keep no place for a viewer that has disconnected before its answer', async () => {
    const handler = dashboard(mesh.asMesh(), { authorize: () => true })
    const address = await serving((asked, response) => {
      if (asked.url?.endsWith('?gone')) response.destroy()
      handler(asked, response)
    })
    for (let i = 0; i < VIEWERS_MAX; i++) await expect(fetch(`${address}/cachemesh/events?gone`)).rejects.toThrow()
    expect((await fetch(`${address}/cachemesh/events`)).status).toBe(200)
  })

  it('keep no place for such a viewer with HTTP/2', async () => {
    const handler = dashboard(mesh.asMesh(), { authorize: () => true })
    const server = http2.createServer((asked, response) => {
      response.on('close', () => handler(asked as never, response as never)).destroy()
    })
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    const client = http2.connect(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)
    for (let i = 0; i < VIEWERS_MAX; i++)
      await new Promise(resolve =>
        client.request({ ':path': '/cachemesh/events' }).on('error', resolve).on('close', resolve)
      )
    client.close()
    await new Promise(resolve => server.close(resolve))
    const { status, body } = await handler.fetch(new Request('http://localhost/cachemesh/events'))
    await body?.cancel()
    expect(status).toBe(200)
  })

  it('have the warnings of all members once, with the name of the process', async () => {
    const address = await page()
    const reports = mesh.reports
    mesh.reports = [
      reportOf(1, { warnings: [{ at: 5, code: 'CACHEMESH_LAGGING', message: 'the event loop is blocked' }] })
    ]
    const read = await textUntil(await fetch(`${address}/cachemesh/events`), 'blocked')
    mesh.reports = reports
    expect(read).toContain('"text":"web[1]: the event loop is blocked"')
  })

  it('stop with a warning if a report cannot be read, and the application goes on', async () => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    const address = await page()
    const reports = mesh.reports
    mesh.reports = [{} as never]
    const read = await textUntil(await fetch(`${address}/cachemesh/events`), undefined)
    mesh.reports = reports
    expect(read).toContain('"kind":"warning"')
    expect(warn).toHaveBeenCalledOnce()
  })

  it('are for the dashboard itself, so that images of other sites take no place', async () => {
    const address = `${await page()}/cachemesh/events`
    for (const site of ['cross-site', 'same-site'])
      expect((await fetch(address, { headers: { 'sec-fetch-site': site } })).status).toBe(403)
    expect((await fetch(address, { headers: { 'sec-fetch-site': 'same-origin' } })).status).toBe(200)
  })

  it('do not keep a server from closing', { tags: ['long'] }, async () => {
    const address = await page()
    const viewer = await fetch(`${address}/cachemesh/events`)
    const closed = new Promise(resolve => servers.at(-1)?.close(resolve))
    await textUntil(viewer, undefined)
    await closed
  })
})

it.each([
  [{ path: 'cachemesh' }, "path to begin with '/'"],
  [{ action: {} }, "got 'action'"],
  [{ actions: { go: 'now' } }, "the action 'go' to be a function"]
])('refuses the options %j', (options, message) => {
  expect(() => dashboard(mesh.asMesh(), options as never)).toThrow(message)
})

/** Reads until the text has come, or to the end. */
async function textUntil(response: Response, wanted: string | undefined): Promise<string> {
  let read = ''
  const reader = (response.body as ReadableStream<Uint8Array>).getReader()
  for (;;) {
    const { done, value } = await reader.read()
    if (done) return read
    read += new TextDecoder().decode(value)
    if (wanted !== undefined && read.includes(wanted)) return read
  }
}
