/** A Fastify service in two real processes responds as it would without a cache. */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { PROGRAMS, plainEnv, until } from '../processes.ts'

async function startService(dir: string, deletedFile: string): Promise<string> {
  const child = fork(join(PROGRAMS, 'integrations/fastify-service.js'), [deletedFile], {
    env: plainEnv(dir),
    execArgv: []
  })
  onTestFinished(async () => {
    if (child.kill('SIGKILL')) await once(child, 'exit')
  })
  const [url] = await once(child, 'message')
  return url
}

async function getProduct(url: string, id: string): Promise<{ status: number; body: unknown }> {
  const response = await fetch(`${url}/products/${id}`)
  return { status: response.status, body: await response.json() }
}

it('answers an unknown id with 404 each time, and goes on serving the rows that exist', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-fastify-'))
  onTestFinished(() => rmSync(dir, { recursive: true }))
  const deletedFile = join(dir, 'deleted')
  const urls = await Promise.all([startService(dir, deletedFile), startService(dir, deletedFile)])

  for (let i = 0; i < 40; i++) {
    const body = { statusCode: 404, error: 'Not Found', message: `There is no product unknown-${i}` }
    for (const url of [...urls, ...urls]) expect(await getProduct(url, `unknown-${i}`)).toEqual({ status: 404, body })
  }
  for (const id of ['desk', 'chair', 'lamp'])
    for (const url of urls) expect(await getProduct(url, id)).toEqual({ status: 200, body: { id } })

  writeFileSync(deletedFile, '')
  for (const url of urls)
    await until('the deleted row is no longer served', async () => (await getProduct(url, 'lamp')).status === 404)
})
