/**
 * An application whose workers share their ports, under node:cluster or PM2. In a mesh, each worker needs a port of its
 * own. The test is the origin, and the workers report to it by HTTP, because they are not its children.
 */
import { execFile, fork } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { createRequire } from 'node:module'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { expect } from 'vitest'
import { PROGRAMS, plainEnv, until } from '../processes.ts'
import type { WorkerPlan, WorkerReport } from './worker.ts'

const WORKERS = 4
const PLAN: WorkerPlan = { name: 'workers', members: WORKERS, callers: 1_000 }
const ORIGIN_MS = 50

const require = createRequire(import.meta.url)

export interface Workers extends AsyncDisposable {
  /** Waits until all workers have read the same key, and checks that they are one mesh and have loaded it once. */
  expectOneMesh(): Promise<void>
}

/** Starts workers under node:cluster. */
export async function clusterWorkers(): Promise<Workers> {
  const origin = await startOrigin()
  const env = plainEnv(origin.dir, { WORKERS: String(WORKERS), ORIGIN: origin.url, PLAN: JSON.stringify(PLAN) })
  const primary = fork(join(PROGRAMS, 'mesh/primary.js'), {
    env,
    execArgv: [],
    // Warnings of a busy machine do not matter here.
    stdio: ['ignore', 'ignore', 'ignore', 'ipc']
  })
  const ended = new Promise(resolve => primary.once('exit', resolve))
  return {
    expectOneMesh: () => origin.expectOneMesh(),
    async [Symbol.asyncDispose]() {
      // Its workers exit too, because they lose their channel to it.
      primary.kill()
      await ended
      await origin.close()
    }
  }
}

/** Starts workers in the cluster mode of PM2. It has its own home directory, so it uses no other daemon. */
export async function pm2Workers(): Promise<Workers> {
  const origin = await startOrigin()
  const program = require.resolve('pm2/bin/pm2')
  const env = plainEnv(origin.dir, {
    ORIGIN: origin.url,
    PLAN: JSON.stringify(PLAN),
    PM2_HOME: join(origin.dir, 'pm2'),
    PM2_DISCRETE_MODE: 'true',
    PM2_DISABLE_VERSION_CHECK: 'true',
    PM2_PROGRAMMATIC: 'true'
  })
  const pm2 = (...args: string[]) => promisify(execFile)(process.execPath, [program, ...args], { env })
  await pm2('start', join(PROGRAMS, 'mesh/worker.js'), '-i', String(WORKERS), '--no-autorestart', '--no-pmx')
  return {
    async expectOneMesh() {
      await origin.expectOneMesh()
      const processes: { pm2_env: { exec_mode: string } }[] = JSON.parse((await pm2('jlist')).stdout)
      expect(processes.map(each => each.pm2_env.exec_mode)).toEqual(Array(WORKERS).fill('cluster_mode'))
    },
    async [Symbol.asyncDispose]() {
      // This stops the workers and the daemon of PM2.
      await pm2('kill')
      await origin.close()
    }
  }
}

async function startOrigin() {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-workers-'))
  const reports: WorkerReport[] = []
  const failures: string[] = []
  const ready: (() => void)[] = []
  let loads = 0
  const server = createServer(async (request, response) => {
    let body = ''
    for await (const chunk of request) body += chunk
    const path = request.url ?? ''
    if (path === '/ready') {
      await new Promise<void>(resolve => {
        ready.push(resolve)
        if (ready.length === WORKERS) for (const go of ready) go()
      })
    } else if (path === '/report') reports.push(JSON.parse(body))
    else if (path === '/failed') failures.push(body)
    else {
      loads++
      await sleep(ORIGIN_MS)
    }
    response.end(`loaded ${path}`)
  })
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  return {
    dir,
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    async expectOneMesh() {
      await until('all workers report', () => failures.length > 0 || reports.length === WORKERS)
      expect(failures).toEqual([])
      const addresses = reports.flatMap(report => report.addresses)
      expect([addresses.length, new Set(addresses).size]).toEqual([WORKERS, WORKERS])
      expect(reports.map(report => report.members)).toEqual(Array(WORKERS).fill(WORKERS))
      expect(reports.map(report => report.values)).toEqual(Array(WORKERS).fill(['loaded /load/lamp']))
      // On a busy machine, a worker may wait for the mesh in vain. It then loads the key itself (requests.md Q4).
      const withoutMesh = reports.reduce((sum, report) => sum + report.loadsWithoutMesh, 0)
      expect(loads - withoutMesh).toBeLessThanOrEqual(1)
    },
    async close() {
      server.closeAllConnections()
      await new Promise(resolve => server.close(resolve))
      rmSync(dir, { recursive: true, force: true })
    }
  }
}
