/**
 * Libraries of Python and Ruby use a mesh of three processes. Each has a program in `languages`, which does everything
 * twice. It waits for a line of input in between, and then one process is killed.
 */
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { afterAll, expect, it, onTestFinished } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'
import { Processes } from '../processes.ts'

/** Debian's packages are only for its own interpreters, and others may come first on the path. */
const PYTHON = '/usr/bin/python3'
const RUBY = '/usr/bin/ruby'
const PROGRAMS = [
  [PYTHON, 'redis-py.py'],
  [PYTHON, 'django-redis.py'],
  [RUBY, 'rails.rb']
] as const
const PACKAGES = 'python3-django-redis ruby-activesupport ruby-redis'

const IS_INSTALLED =
  spawnSync(PYTHON, ['-c', 'import django_redis']).status === 0 &&
  spawnSync(RUBY, ['-e', 'require "active_support"; require "redis"']).status === 0
const WITHOUT = `the libraries are not installed. Write: apt-get install ${PACKAGES}`

const processes = new Processes()
afterAll(() => processes.end())

it('redis-py, django-redis and Rails go on without a mistake', async ({ skip }) => {
  skip(!IS_INSTALLED, WITHOUT)
  const members = await processes.mesh(3, { name: 'languages' })
  const paths = members.map((_, i) => join(processes.dir, `${i}.sock`))
  await Promise.all(members.map((member, i) => member.ask('startServer', paths[i] as string)))

  const programs = PROGRAMS.map(([interpreter, file]) => {
    const program = spawn(interpreter, [join(import.meta.dirname, 'languages', file), ...paths])
    return { program, mistakes: text(program.stderr), exit: once(program, 'exit') }
  })
  await Promise.all(programs.map(({ program, exit }) => Promise.race([once(program.stdout, 'data'), exit])))
  for (const { program } of programs) program.stdin.end('go on\n')
  await members[2]?.kill()
  const outcomes = programs.map(async ({ exit, mistakes }) => ((await exit)[0] === 0 ? 'no mistake' : await mistakes))
  expect(await Promise.all(outcomes)).toEqual(PROGRAMS.map(() => 'no mistake'))
})

it('locks of redis-py and Django need no interpreter for scripts', async ({ skip }) => {
  skip(!IS_INSTALLED, WITHOUT)
  const mesh = await createMesh({ name: `locks-${process.pid}`, listen: false, log: false })
  // This server runs from source, so it has no thread for scripts that it does not know.
  const server = await serveRedis(mesh, { path: join(processes.dir, 'locks.sock') })
  onTestFinished(async () => {
    await server.close()
    await mesh.leave()
  })
  const programs = ['redis-py.py', 'django-redis.py'].map(async file => {
    const program = spawn(PYTHON, [join(import.meta.dirname, 'languages', file), server.address, server.address])
    program.stdin.end('go on\ngo on\n')
    program.stdout.resume()
    const mistakes = text(program.stderr)
    return (await once(program, 'exit'))[0] === 0 ? 'no mistake' : await mistakes
  })
  expect(await Promise.all(programs)).toEqual(['no mistake', 'no mistake'])
})
