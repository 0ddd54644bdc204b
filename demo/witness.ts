/**
 * The witness of `demo --with-witness`: a table in the memory of the main process, which the others reach over HTTP. So the
 * demo needs no PostgreSQL. An application uses `postgresWitness` instead.
 */
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'
import type { Witness, WitnessRow } from 'cachemesh'
import { ask } from './ask.ts'

type Change = { readonly write: WitnessRow } | { readonly remove: string }

/** Serves the table of one mesh, and returns its address. */
export async function startWitness(): Promise<string> {
  const rows = new Map<string, WitnessRow>()
  async function answer(request: IncomingMessage): Promise<WitnessRow[]> {
    if (request.method === 'PUT') apply((await json(request)) as Change, rows)
    return [...rows.values()]
  }
  // Idle connections are left to the clients, as in `child.ts`.
  const server = createServer({ keepAliveTimeout: 0 }, (request, response) => {
    answer(request).then(
      all => response.end(JSON.stringify(all)),
      (error: Error) => response.writeHead(400).end(error.message)
    )
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

function apply(change: Change, rows: Map<string, WitnessRow>): void {
  if ('remove' in change) rows.delete(change.remove)
  else if (change.write.version > (rows.get(change.write.id)?.version ?? 0)) rows.set(change.write.id, change.write)
}

/** Undefined if the demo runs without a witness. */
export function witnessAt(url: string | undefined): Witness | undefined {
  if (url === undefined) return undefined
  const send = async (body: Change): Promise<void> => {
    await ask('the witness', url, { method: 'PUT', body })
  }
  return {
    connect: async () => ({
      write: row => send({ write: row }),
      read: () => ask('the witness', url),
      remove: id => send({ remove: id }),
      close: () => {}
    })
  }
}
