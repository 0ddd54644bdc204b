/** `redis` and `memcached`: a member by itself, with a door for clients in other languages. */
import { memcachedDoor } from '../memcached.ts'
import { redisDoor } from '../redis.ts'
import { type Call, WrongUsage } from './call.ts'
import { join } from './join.ts'

export function redis(call: Call): Promise<void> {
  const { door, insecure } = call.options
  const password = call.env.CACHEMESH_REDIS_PASSWORD || undefined
  // All users of a machine can see its command lines, so the password comes from elsewhere.
  if (portIn(door) !== undefined && password === undefined)
    throw new WrongUsage(
      'A port needs a password for its clients. Set CACHEMESH_REDIS_PASSWORD, or give --door a path.'
    )
  return join(call, async mesh => {
    const place = portIn(door) ?? { path: door ?? `${mesh.name}.sock` }
    const { address, close } = await redisDoor(mesh, { ...place, password, insecure })
    const options = 'path' in place ? `-s ${address}` : `-h ${place.host} -p ${address.split(':').at(-1)}`
    const text = `Redis clients reach the cache 'redis' at ${address}. Try: redis-cli ${options} PING
Locks of common libraries work. Other scripts (EVAL) need the package fengari beside cachemesh: npm install fengari`
    return { text, close }
  })
}

export function memcached(call: Call): Promise<void> {
  const { door } = call.options
  if (portIn(door) !== undefined)
    throw new WrongUsage('Expected --door to be a path, because the protocol of Memcached has no password.')
  return join(call, async mesh => {
    const { address, close } = await memcachedDoor(mesh, { path: door ?? `${mesh.name}-memcached.sock` })
    return { text: `Memcached clients reach the cache 'memcached' at ${address}.`, close }
  })
}

function portIn(door = ''): { readonly host: string; readonly port: number } | undefined {
  const [, host, port] = /^\[?(.+?)\]?:(\d{1,5})$/.exec(door) ?? []
  return host === undefined ? undefined : { host, port: Number(port) }
}
