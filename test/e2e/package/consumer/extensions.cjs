// msgpackr has one table of extensions for all its users. cachemesh must not be one of them.
require('msgpackr').addExtension({ Class: Date, type: 1, write: () => 'changed', read: text => text })
const { createMesh } = require('cachemesh')

async function main() {
  const mesh = await createMesh({ name: 'extensions', listen: '127.0.0.1:0', discovery: [() => []] })
  const orders = mesh.cache('orders', { ttl: '1h' })
  await orders.set('first', { at: new Date(5) })
  console.log(await orders.get('first'))
  await mesh.leave()
}

main()
