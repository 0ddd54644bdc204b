/** A client that gets a near copy, and then exits without `leave()`. It prints what a later listener for the exit reads. */
import { writeSync } from 'node:fs'
import { createMesh, seeds } from '../../../lib/index.ts'

const [how, address = '', secret] = process.argv.slice(2)

const mesh = await createMesh({ name: 'exits', listen: false, secret, discovery: [seeds([address])] })
const cache = mesh.cache<string>('products', { ttl: '1h' })
while (cache.peek('lamp') === undefined) await cache.get('lamp')

process.on('exit', () => writeSync(1, `copy at exit: ${cache.peek('lamp')}`))
if (how === 'throws') throw new Error('the script has failed')
process.exit(3)
