/** A Fastify service whose loader throws for a missing row, as many database clients do. It sends its URL to its parent. */
import { access } from 'node:fs/promises'
import Fastify from 'fastify'
import createError from 'http-errors'
import { createMesh } from '../../../lib/index.ts'

/** While this file exists, the product 'lamp' is deleted from the database. */
const deletedFile = process.argv[2] as string

async function findProduct(id: string): Promise<{ id: string }> {
  const isDeleted =
    id === 'lamp' &&
    (await access(deletedFile).then(
      () => true,
      () => false
    ))
  if (id.startsWith('unknown') || isDeleted) throw createError(404, `There is no product ${id}`)
  return { id }
}

const mesh = await createMesh({ name: 'fastify' })
const products = mesh.cache('products', { ttl: '200ms', staleIfError: '1h', breaker: true, load: findProduct })
await mesh.ready({ members: 2, timeout: '2m' })

const app = Fastify()
app.get<{ Params: { id: string } }>('/products/:id', request => products.get(request.params.id))
process.send?.(await app.listen({ host: '127.0.0.1', port: 0 }))
