/** `serveMemcached` gives the same replies as a real server. Both get the same random commands, good and bad ones. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { tmpdir, userInfo } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveMemcached } from '../../../lib/integrations/memcached.ts'
import { Dice } from '../../property/fuzz/dice.ts'
import { isListening, until } from '../processes.ts'

const PROGRAM = '/usr/bin/memcached'
const KEYS = ['a', 'b', 'c', '\xc3\xa4', '\xff', 'k'.repeat(250), 'k'.repeat(251)]
const VALUES = ['', '0', '5', '18446744073709551615', '18446744073709551616', '-1', 'text', 'two\r\nlines', '\xff\0']
const TIMES = ['0', '0', '1000', '-1', String(Math.round(Date.now() / 1_000) + 90_000), 'x']

/** A client that gets the text of each reply, with `#` in place of the tokens of `gets`. */
class Client {
  readonly #socket: Socket
  readonly #tokens = new Map<string, string>()
  #text = ''

  constructor(path: string) {
    this.#socket = connect(path)
  }

  async ask(line: string): Promise<string> {
    const key = line.split(' ')[1] as string
    // Our server may give a value a new token when its time changes.
    if (line.startsWith('touch')) this.#tokens.delete(key)
    if (line.startsWith('gat')) this.#tokens.delete(line.split(' ')[2] as string)
    // The reply to `version` is the end of all others.
    this.#socket.write(`${line.replace('#', this.#tokens.get(key) ?? '1')}\r\nversion\r\n`, 'latin1')
    this.#text = ''
    while (!/VERSION [\d.]+\r\n$/.test(this.#text)) {
      const [piece] = await once(this.#socket, 'data')
      this.#text += piece.toString('latin1')
    }
    const text = this.#text.replace(/^(VALUE (\S+) \d+ \d+) (\d+)/gm, (_, before, key, token) => {
      this.#tokens.set(key, token)
      return `${before} #`
    })
    // Memcached writes blanks behind a number that gets shorter.
    return text.replace(/\d+( #)?\r\n(\d+) *\r$/gm, '$1 $2')
  }
}

function randomLine(dice: Dice): string {
  const key = dice.pick(KEYS)
  // Memcached runs the value behind a key that is too long as commands. Our server skips it.
  const writtenKey = key.slice(0, 250)
  const name = dice.pick(['get', 'gets', 'set', 'add', 'replace', 'cas', 'incr', 'decr', 'touch', 'delete', 'version'])
  const quiet = dice.chance(0.1) ? ' noreply' : ''
  const value = dice.pick(VALUES)
  const flags = dice.pick(['0', '0', '16', '4294967295', 'x'])
  const item = `${flags} ${dice.pick(TIMES)} ${value !== '' && dice.chance(0.05) ? 1 : value.length}`
  switch (name) {
    case 'get':
    case 'gets':
      return [name, ...Array.from({ length: dice.below(4) }, () => dice.pick(KEYS))].join(' ')
    case 'cas':
      return `cas ${writtenKey} ${item} #${quiet}\r\n${value}`
    case 'incr':
    case 'decr':
      return `${name} ${key} ${dice.pick(['1', '7', '18446744073709551615', '-1', 'x'])}${quiet}`
    case 'touch':
      if (dice.chance(0.5))
        return `${dice.pick(['gat', 'gats'])} ${dice.pick(TIMES)} ${dice.pick([writtenKey, `${writtenKey} none`, ''])}`
      return `touch ${key} ${dice.pick(TIMES)}${quiet}`
    case 'delete':
      return `delete ${key}${quiet}`
    case 'version':
      return dice.pick(['flush_all', 'flush_all 0', 'nosuch', 'version', 'set a', ''])
    default:
      return `${name} ${writtenKey} ${item}${quiet}\r\n${value}`
  }
}

it('serveMemcached gives the replies of Memcached', async ({ skip }) => {
  skip(!existsSync(PROGRAM), `there is no ${PROGRAM}: install the package memcached`)
  const folder = mkdtempSync(join(tmpdir(), 'cachemesh-memcached-'))
  const realPath = join(folder, 'real.sock')
  const path = join(folder, 'server.sock')
  const child = spawn(PROGRAM, ['-s', realPath, '-u', userInfo().username], { stdio: 'ignore' })
  const mesh = await createMesh({ name: `memcached-${process.pid}`, listen: false, log: false })
  const server = await serveMemcached(mesh, { path })
  onTestFinished(async () => {
    child.kill()
    await server.close()
    await mesh.leave()
  })
  await until('memcached listens', () => isListening(realPath))
  const real = new Client(realPath)
  const own = new Client(path)
  const dice = new Dice('memcached')
  const history: string[] = []
  for (let i = 0; i < 10_000; i++) {
    const line = randomLine(dice)
    history.push(JSON.stringify(line))
    const [expected, actual] = await Promise.all([real.ask(line), own.ask(line)])
    expect(actual, history.slice(-20).join('\n')).toBe(expected)
  }
})
