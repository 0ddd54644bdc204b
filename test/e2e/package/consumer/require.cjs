// Node can `require` the ES modules of the package as long as none of them uses `await` at the top level.
const { createMesh, LoadError } = require('cachemesh')
const { cluster } = require('cachemesh/testing')

async function main() {
  const same = (await import('cachemesh')).LoadError === LoadError
  const mesh = await createMesh({ name: 'required', thread: true })
  const value = await mesh.cache('products', { ttl: '1h', load: id => `loaded ${id}` }).get('lamp')
  await mesh.leave()
  console.log(JSON.stringify({ value, same, testing: typeof cluster }))
}

main()
