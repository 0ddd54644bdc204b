// Runs in a project that has installed the package. It tests a lone member, real sockets, and the testing entry.
import { createMesh, isMeshError, local } from 'cachemesh'
import { cluster } from 'cachemesh/testing'

const alone = await createMesh({ name: 'alone', listen: false })
const products = alone.cache('products', { ttl: '1h', load: id => `loaded ${id}` })
const value = await products.get('lamp')
const wrong = await alone.cache('plain', { ttl: '1h' }).set('key', undefined).then(String, error => error)
await alone.leave()

const discovery = [local({ dir: process.argv[2] })]
const [first, second] = await Promise.all([
  createMesh({ name: 'real', discovery }),
  // A process has only one mesh of each name. So the second mesh has another name, and the two do not connect.
  createMesh({ name: 'outsider', discovery, thread: true })
])
const members = [first.members.length, second.members.length]
const stored = second.cache('plain', { ttl: '1h' })
await stored.set(['key', 1], { at: new Date(0) })
const copy = await stored.get(['key', 1])
await Promise.all([first.leave(), second.leave()])

const simulated = cluster(3, { seed: 7 })
await simulated.run('5s')
const views = simulated.meshes.map(mesh => mesh.members.length)

console.log(JSON.stringify({ value, wrong: isMeshError(wrong, 'ERR_MESH_VALUE'), members, at: copy.at.getTime(), views }))
