// Node may be built without Temporal. Run with --no-harmony-temporal.
import { createMesh } from 'cachemesh'

const mesh = await createMesh({ name: 'no-temporal', listen: false })
const orders = mesh.cache('orders', { ttl: '1h', values: 'frozen' })
await orders.set('first', new Set([new Date(5)]), { expiresAt: Date.now() + 60_000 })
const refusal = await orders.set('second', /x/).catch(error => error.code)
console.log(typeof Temporal, await orders.get('first'), refusal)
await mesh.leave()
