/** `redis` and `memcached`: a standalone member, with a protocol server for clients in other languages. */
import { serveMemcached } from '../memcached.ts'
import { serveRedis } from '../redis.ts'
import { type Call, WrongUsage } from './call.ts'
import { join } from './join.ts'

export function redis(call: Call): Promise<void> {
  const { bind, insecure } = call.options
  const password = call.env.CACHEMESH_REDIS_PASSWORD || undefined
  // The password comes from the environment, because all users of a machine can see its command lines.
  if (portIn(bind) !== undefined && password === undefined)
    throw new WrongUsage(
      'A port needs a password for its clients. Set CACHEMESH_REDIS_PASSWORD, or give --bind a path.'
    )
  return join(call, async mesh => {
    const place = portIn(bind) ?? { path: bind ?? `${mesh.name}.sock` }
    const { address, close } = await serveRedis(mesh, { ...place, password, insecure })
    const options = 'path' in place ? `-s ${address}` : `-h ${place.host} -p ${address.split(':').at(-1)}`
    const text = `Redis clients reach the cache 'redis' at ${address}. Try: redis-cli ${options} PING`
    return { text, close }
  })
}

export function memcached(call: Call): Promise<void> {
  const { bind } = call.options
  if (portIn(bind) !== undefined)
    throw new WrongUsage('Expected --bind to be a path, because the protocol of Memcached has no password.')
  return join(call, async mesh => {
    const { address, close } = await serveMemcached(mesh, { path: bind ?? `${mesh.name}-memcached.sock` })
    return { text: `Memcached clients reach the cache 'memcached' at ${address}.`, close }
  })
}

function portIn(bind = ''): { readonly host: string; readonly port: number } | undefined {
  const [, host, port] = /^\[?(.+?)\]?:(\d{1,5})$/.exec(bind) ?? []
  return host === undefined ? undefined : { host, port: Number(port) }
}
