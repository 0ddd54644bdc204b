/** Workers of node:cluster or PM2 that know only REDIS_URL. Each writes its URL into a file, once its server answers. */
import cluster from 'node:cluster'
import { appendFileSync } from 'node:fs'
import { Redis } from 'ioredis'

const { REDIS_URL: url = '', WORKERS, URLS_FILE = '' } = process.env

if (cluster.isPrimary && WORKERS !== undefined) {
  for (let i = 0; i < Number(WORKERS); i++) cluster.fork()
} else {
  void new Redis(url).ping().then(() => appendFileSync(URLS_FILE, `${url}\n`))
}
