/**
 * `cachemesh/rate-limit`: rate limiters that count for all processes of a mesh together. With the memory of each process,
 * a limit of 100 lets 100 requests through for each process.
 *
 *   app.use(rateLimit({ limit: 100, windowMs: 60_000, store: expressStore(mesh, 'api') }))
 *
 * While the mesh fails or is late, each process counts by itself. With `localFallback: false`, a store fails instead.
 *
 * The stores import nothing of the limiters, not even types. An application has only one of them, and its compiler would
 * miss the others.
 */
export { expressStore } from './rate-limit/express.ts'
export { fastifyStore } from './rate-limit/fastify.ts'
export { flexibleLimiter } from './rate-limit/flexible.ts'
export type { RateLimitOptions } from './rate-limit/hits.ts'
export { nestStorage } from './rate-limit/nest.ts'
