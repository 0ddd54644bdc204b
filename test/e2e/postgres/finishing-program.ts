/** A program with a witness that makes one write, prints how that went, and has nothing left to do. */
import pg from 'pg'
import postgres from 'postgres'
import { createMesh } from '../../../lib/index.ts'
import { postgresWitness } from '../../../lib/integrations/postgres.ts'

const [name, client, url] = process.argv.slice(2) as [string, string, string]
const connect = () => (client === 'pg' ? new pg.Client(url) : postgres(url, { max: 1 }))
const mesh = await createMesh({ name, discovery: [], witness: postgresWitness({ connect }), log: false })
const written = mesh.cache('carts', { ttl: '1h' }).set('ada', ['lamp'])
console.log(await written.then(() => 'written').catch(error => error.code))
