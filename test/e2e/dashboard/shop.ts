/**
 * The program of a process in the test of the dashboard: a member, a loader that takes a few milliseconds, and readers
 * who like some products more than others. One of the processes also serves the dashboard.
 */
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { createMesh } from '../../../lib/index.ts'
import { dashboard } from '../../../lib/integrations/dashboard/dashboard.ts'
import { obey } from '../answers.ts'

const PRODUCTS = 2_000
const READS_AT_ONCE = 12
const PAUSE_MS = 100

export type ShopCommands = typeof commands

const mesh = await createMesh({ name: 'shop', persist: process.env.FILES })
let loads = 0
const products = mesh.cache('products', {
  ttl: '1h',
  load: async (id: string) => {
    loads++
    await sleep(5)
    return { id, name: `Product ${id}`, text: 'x'.repeat(400) }
  }
})

const actions = {
  '1,000 readers want one missing key': async (report: (line: string) => void): Promise<string> => {
    const key = `new ${Date.now()}`
    report(`1,000 reads of “${key}” begin`)
    const values = await Promise.all(Array.from({ length: 1_000 }, () => products.get(key)))
    return `${values.filter(value => value.id === key).length} readers have got it`
  },
  'Pull the plug': async (): Promise<string> => {
    await sleep(300)
    throw new Error('the plug is stuck')
  }
}

const commands = {
  async ready(members: number): Promise<void> {
    await mesh.ready({ members, timeout: '5m' })
  },
  /** Returns the address that opens the dashboard. */
  async openPage(): Promise<string> {
    const page = dashboard(mesh, { actions })
    const server = createServer(page)
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    return page.addressOn(server)
  },
  async readForEver(): Promise<void> {
    void readForEver()
  },
  async loads(): Promise<number> {
    return loads
  },
  async leave(): Promise<void> {
    await mesh.leave()
  }
}

async function readForEver(): Promise<void> {
  while (mesh.state === 'ready') {
    // The third power makes the first products popular.
    const ids = Array.from({ length: READS_AT_ONCE }, () => `${Math.floor(PRODUCTS * Math.random() ** 3)}`)
    await Promise.all(ids.map(id => products.get(id)))
    await sleep(PAUSE_MS)
  }
}

obey(commands)
