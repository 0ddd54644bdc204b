// A test runner may replace Date by a subclass before it loads the package, and restore it later.
const RealDate = Date
globalThis.Date = class extends RealDate {}
const { createMesh } = require('cachemesh')
globalThis.Date = RealDate

async function main() {
  const mesh = await createMesh({ name: 'fake-date', listen: '127.0.0.1:0', discovery: [() => []] })
  const orders = mesh.cache('orders', { ttl: '1h' })
  await orders.set('first', { at: new Date(5) })
  console.log(await orders.get('first'))
  await mesh.leave()
}

main()
