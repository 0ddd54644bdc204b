/**
 * The server of the dashboard, in the browser. The page asks by `fetch` and `EventSource`, as it does everywhere. Here both
 * ask the handler of the dashboard directly, without a network.
 */
import { dashboard } from '../../lib/integrations/dashboard/dashboard.ts'

/** Serves the dashboard of this member to the scripts that start after this call. The answers begin after `opened`. */
export function serveHere(mesh, actions, opened) {
  const page = opened.then(() => dashboard(mesh, { path: '/', actions, authorize: () => true }))
  // A browser lets no script make a Request with such a header.
  const headers = new Headers({ 'sec-fetch-site': 'same-origin' })
  const ask = async (path, { method = 'GET' } = {}) =>
    (await page).fetch({ url: new URL(path, 'http://mesh/').href, method, headers })
  globalThis.fetch = ask
  globalThis.EventSource = class extends EventTarget {
    static CLOSED = 2
    readyState = 1

    constructor(path) {
      super()
      void this.#follow(ask(path))
    }

    async #follow(answer) {
      const reader = (await answer).body.getReader()
      this.dispatchEvent(new Event('open'))
      for (let piece = await reader.read(); !piece.done; piece = await reader.read()) this.#tell(piece.value)
      // The page connects again after this.
      this.readyState = EventSource.CLOSED
      this.dispatchEvent(new Event('error'))
    }

    /** The handler never cuts an event in two. */
    #tell(bytes) {
      const events = new TextDecoder().decode(bytes).matchAll(/event: (.+)\ndata: (.+)\n\n/g)
      for (const [, name, data] of events) this.dispatchEvent(new MessageEvent(name, { data }))
    }
  }
}
