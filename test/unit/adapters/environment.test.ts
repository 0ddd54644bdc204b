import { afterEach, describe, expect, it, vi } from 'vitest'
import { machineFacts } from '../../../lib/adapters/environment.ts'
import type { MeshOptions } from '../../../lib/api/mesh-options.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { sharedMesh } from '../../../lib/create.ts'

it('only NODE_ENV=development counts as development', () => {
  const environments = [{ NODE_ENV: 'development' }, { NODE_ENV: 'test' }, { NODE_ENV: 'production' }, {}]
  expect(environments.map(env => machineFacts(env).isDevelopment)).toEqual([true, false, false, false])
})

it('recognizes the platforms that run containers', () => {
  const environments = [
    { KUBERNETES_SERVICE_HOST: '10.96.0.1' },
    { ECS_CONTAINER_METADATA_URI_V4: 'http://169.254.170.2/v4/1' },
    { FLY_MACHINE_ID: '3d8d9214b7e389' },
    {}
  ]
  const platforms = environments.map(env => machineFacts(env).containerPlatform)
  expect(platforms).toEqual(['Kubernetes', 'Amazon ECS', 'Fly.io', undefined])
})

describe('a process on Kubernetes', { tags: ['long'] }, () => {
  afterEach(() => void vi.unstubAllEnvs())

  async function warningsAtStart(env: NodeJS.ProcessEnv, given: Partial<MeshOptions> = {}): Promise<unknown[][]> {
    const pod = { KUBERNETES_SERVICE_HOST: '10.96.0.1', VITEST: undefined, ...env }
    for (const [name, value] of Object.entries(pod)) vi.stubEnv(name, value)
    const warn = vi.fn()
    const options = { name: 'environment', secret: 's'.repeat(32), discovery: [], log: { ...noLog, warn }, ...given }
    const [mesh] = await Promise.all([sharedMesh(options), sharedMesh(options)])
    await mesh.leave()
    return warn.mock.calls
  }

  it('warns once that it has a cache of its own without `listen`', async () => {
    expect(await warningsAtStart({})).toEqual([
      [{ code: 'CACHEMESH_NO_LISTEN' }, expect.stringMatching(/on Kubernetes without listen.*a cache of its own/)]
    ])
  })

  it.each(['127.0.0.1:0', false] as const)('does not warn with listen: %s', async listen => {
    expect(await warningsAtStart({}, { listen })).toEqual([])
  })

  it.each([{ VITEST: 'true' }, { NEXT_PHASE: 'phase-production-build' }])('does not warn with %o', async env => {
    expect(await warningsAtStart(env)).toEqual([])
  })
})
