/** The primary process of node:cluster. It only starts the workers. */
import cluster from 'node:cluster'
import { join } from 'node:path'

cluster.setupPrimary({ exec: join(import.meta.dirname, 'worker.js') })
for (let i = 0; i < Number(process.env.WORKERS); i++) cluster.fork()
// The test has exited or crashed. The workers exit with this process.
process.on('disconnect', () => process.exit())
