/** Scripts of Redis clients. Their thread runs the compiled program, so the server is in a process of its own. */
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { run as runProgram } from '../package/packed.ts'
import { PROGRAMS, Processes, until } from '../processes.ts'

const processes = new Processes()
const [member] = await processes.mesh(1, { name: 'scripts' })
const path = join(processes.dir, 'server.sock')
await member?.ask('startServer', path)
const redis = new Redis(path)

afterAll(async () => {
  redis.disconnect()
  await processes.end()
})

const run = (script: string, ...args: (string | number)[]): Promise<unknown> => redis.eval(script, 0, ...args)
const runOn = (key: string, script: string, ...args: (string | number)[]): Promise<unknown> =>
  redis.eval(script, 1, key, ...args)

describe('a script', () => {
  it.each([
    ['return 3.9', 3],
    ['return {1, "a", {true, false}, nil, 5}', [1, 'a', [1, null]]],
    ['return {ok = "FINE"}', 'FINE'],
    ['return ARGV[1] .. #KEYS', 'x0'],
    ['return tonumber("1798000000") * 1000', 1_798_000_000_000],
    ['return math.floor(1798000000.5) * 1000', 1_798_000_000_000],
    ['return tonumber("1798000000000") .. ":" .. 6 / 2 .. ":" .. tostring(tonumber("x"))', '1798000000000:3:nil'],
    ['return string.format("%d %.0f", tonumber("7"), 2 ^ 40)', '7 1099511627776'],
    ['return {1 / 0, 0 / 0, 1e30}', Array(3).fill(expect.closeTo(-(2 ** 63), -5))],
    ['return {ok = "größe\\r\\n+b"}', 'größe  +b'],
    ['return {math.min("10", "9"), math.max("10", 9)}', [9, 10]],
    ['return unpack({"a", "b"})', 'a'],
    ['return redis.status_reply("FINE")', 'FINE']
  ])('%s', async (script, expected) => {
    expect(await run(script, 'x')).toEqual(expected)
  })

  it.each([
    ['return {err = "MY error"}', /^MY error$/],
    ['return nosuch.field', /^ERR user_script:1: .*index/],
    ['return (', /^ERR Error compiling script/],
    ['made = 1', /create global variable 'made'/],
    ['return os.exit()', /^ERR user_script:1/],
    ['return string.rep("x", 2^30)', /more than \d+ bytes of text/],
    ['local s = "x" while true do pcall(function() s = s .. s end) end', /more than \d+ ms/],
    // A slow machine may stop it for taking too long.
    ['return {string.byte(string.rep("a", 900000), 1, -1)}', /more than \d+ (MB of memory|ms)/],
    ['while true do pcall(function() while true do end end) end', /more than \d+ ms/],
    ['return string.find(string.rep("a", 100), string.rep("a-", 12) .. "b")', /more than \d+ ms/],
    ['return #string.rep("", 2000000000)', /more than \d+ ms/]
  ])('that is wrong fails with its reason: %s', async (script, why) => {
    await expect(
      run(script).then(reply => {
        throw new Error(JSON.stringify(reply))
      })
    ).rejects.toThrow(why)
    expect(await run('return 1')).toBe(1)
  })

  it('uses streams, and does not block', async () => {
    const script = `
    local popped = redis.call('BLPOP', KEYS[1], 0)
    local id = redis.call('XADD', KEYS[1], '7-*', 'a', 'b')
    local entries = redis.call('XRANGE', KEYS[1], '-', '+')
    return {tostring(popped), id, entries, redis.call('XREAD', 'BLOCK', 0, 'STREAMS', KEYS[1], 0)}`
    const entries = [['7-0', ['a', 'b']]]
    expect(await redis.eval(script, 1, 'stream')).toEqual(['false', '7-0', entries, [['stream', entries]]])
    const ofOtherKey = redis.eval("return redis.call('BLPOP', KEYS[1], 'other', 0)", 1, 'stream')
    await expect(ofOtherKey).rejects.toThrow(/its key alone/)
  })

  it('may return a table that contains itself', async () => {
    expect(JSON.stringify(await run('local t = {} t[1] = t return t'))).toMatch(/^\[{8}/)
  })

  it('does not terminate the process with long errors', async () => {
    const errors = await run("local t = {err = ('x'):rep(1000):rep(23000)} return {t, t, t}")
    expect((errors as Error[]).map(({ message }) => message.length)).toEqual([4_096, 4_096, 4_096])
  })

  it('changes its key in one step', async () => {
    const script =
      "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return {n, redis.call('pttl', KEYS[1]) > 0}"
    const replies = await Promise.all(Array.from({ length: 300 }, () => runOn('hits', script, 60_000_000)))
    expect((replies as [number, 1][]).map(([count]) => count).sort((a, b) => a - b)).toEqual(
      Array.from({ length: 300 }, (_, i) => i + 1)
    )
    expect(Math.round((await redis.ttl('hits')) / 10_000)).toBe(6)
  })

  it('gets numbers of more than 32 bits from its commands', async () => {
    expect(await runOn('bytes', "return redis.call('INCRBY', KEYS[1], ARGV[1]) + 1", 3e9)).toBe(3e9 + 1)
  })

  it('may delete its key with UNLINK', async () => {
    await redis.set('unlinked', 1)
    expect([await runOn('unlinked', "return redis.call('unlink', KEYS[1])"), await redis.exists('unlinked')]).toEqual([
      1, 0
    ])
  })

  it('releases a lock for its holder alone', async () => {
    const release = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
    await redis.set('lock', 'mine', 'PX', 600_000, 'NX')
    expect([await runOn('lock', release, 'other'), await redis.get('lock')]).toEqual([0, 'mine'])
    expect([await runOn('lock', release, 'mine'), await redis.get('lock')]).toEqual([1, null])
  })

  it('counts the calls of the last minute in a sorted set', async () => {
    const script = `
      assert(tonumber(redis.call('TIME')[1]) > 1e9)
      redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', ARGV[1] - 60)
      local before = redis.call('ZRANGE', KEYS[1], 0, -1, 'WITHSCORES')
      if redis.call('ZCARD', KEYS[1]) < 2 then redis.call('ZADD', KEYS[1], ARGV[1], ARGV[1]) end
      return before`
    const replies: unknown[] = []
    for (const second of [10, 20, 30, 75]) replies.push(await runOn('calls', script, second))
    expect(replies).toEqual([[], ['10', '10'], ['10', '10', '20', '20'], ['20', '20']])
  })

  it('may handle the error of a command, and uses no other key', async () => {
    await redis.set('text', 'abc')
    expect(await runOn('text', "return redis.pcall('incr', KEYS[1]).err")).toMatch(/^ERR value is not an integer/)
    await expect(runOn('text', "return redis.call('incr', KEYS[1])")).rejects.toThrow(/^ERR value is not an integer/)
    await expect(runOn('text', "return redis.call('get', 'other')")).rejects.toThrow(/its key alone/)
    await expect(redis.eval('return 1', 2, 'a', 'b')).rejects.toThrow(/^CROSSSLOT/)
  })

  it('stores no empty string in place of a missing argument', async () => {
    await expect(runOn('nil', "return redis.call('set', KEYS[1], ARGV[1])")).rejects.toThrow(
      /must be strings or integers/
    )
    expect(await redis.exists('nil')).toBe(0)
  })

  it('keeps nobody else waiting', async () => {
    const other = new Redis(path)
    const order: string[] = []
    const slow = run('while true do end').catch(() => order.push('the script has ended'))
    for (let i = 0; i < 5; i++) order.push(await other.ping())
    await slow
    expect(order).toEqual([...Array(5).fill('PONG'), 'the script has ended'])
    other.disconnect()
  })

  it('changes nothing if it takes too long', async () => {
    await expect(runOn('half', "redis.call('set', KEYS[1], 1) while true do end")).rejects.toThrow(/changed no key/)
    expect(await redis.exists('half')).toBe(0)
  })

  it('changes nothing if it makes too much text', async () => {
    const script = "redis.call('set', KEYS[1], 1) return string.rep('x', 2 ^ 30)"
    await expect(runOn('wordy', script)).rejects.toThrow(/bytes of text/)
    expect(await redis.exists('wordy')).toBe(0)
  })

  it('gets the reply of each command, also if its thread is woken too early', async () => {
    const cwd = join(PROGRAMS, 'redis')
    expect(await runProgram(process.execPath, ['script-program.js'], { cwd })).toEqual({ code: 0, output: '[1,2,3]\n' })
  })

  it('may wait for a command for longer than its time limit, as under the backpressure of PUBLISH', async () => {
    const cwd = join(PROGRAMS, 'redis')
    const ran = await runProgram(process.execPath, ['script-program.js', 'slow'], { cwd })
    expect(ran).toEqual({ code: 0, output: '[1,2,3]\n' })
  })

  it.each([
    ["redis.pcall('get', 'other')", 'a script runs commands on its key alone'],
    ["redis.pcall('dump', KEYS[1])", 'the command DUMP is not supported in a script or after WATCH'],
    ['return cjson.encode({})', 'scripts cannot use cjson'],
    ['return redis.sha1hex(KEYS[1])', 'scripts cannot use sha1hex']
  ])('is logged if it needs what only Redis has: %s', async (script, reason) => {
    await Promise.allSettled([runOn('logged', script), runOn('logged', 'return mistake.field')])
    const warnings = await member?.ask('warnings')
    expect(warnings).toContainEqual(expect.stringContaining(reason))
    expect(warnings).not.toContainEqual(expect.stringContaining('mistake'))
  })

  it('may select the database of its connection, and no other', async () => {
    expect(await runOn('selected', "return redis.call('SELECT', tonumber(ARGV[1]))", 0)).toBe('OK')
    await expect(runOn('selected', "return redis.call('SELECT', 1)")).rejects.toThrow(/database of its connection/)
    await expect(runOn('selected', "return redis.call('SELECT', 16)")).rejects.toThrow(/out of range/)
  })

  it('is text, and no compiled program', async () => {
    const compiled = await redis.callBuffer('EVAL', 'return string.dump(function() return 1 end)', 0)
    await expect(redis.call('EVAL', compiled as Buffer, 0)).rejects.toThrow(/attempt to load a binary chunk/)
  })

  it('can be called by its hash, once the server knows it', async () => {
    await expect(redis.evalsha('f'.repeat(40), 0)).rejects.toThrow(/^NOSCRIPT/)
    const hash = (await redis.script('LOAD', 'return 7')) as string
    expect([await redis.evalsha(hash, 0), await redis.script('EXISTS', hash, 'x')]).toEqual([7, [1, 0]])
    await redis.script('FLUSH')
    await expect(redis.evalsha(hash, 0)).rejects.toThrow(/^NOSCRIPT/)
  })
})

describe('a script without keys', () => {
  /** As sharedb-redis-pubsub does. */
  const PUBLISH_TO_ALL = `
    local counts = {}
    for i = 2, #ARGV do counts[i - 1] = redis.call('publish', ARGV[i], ARGV[1]) end
    return counts`

  async function messagesOf(...channels: string[]): Promise<string[]> {
    const subscriber = new Redis(path)
    onTestFinished(() => subscriber.disconnect())
    const messages: string[] = []
    subscriber.on('message', (channel, text) => messages.push(`${text} on ${channel}`))
    await subscriber.subscribe(...channels)
    return messages
  }

  it('publishes in order, and gets the number of subscribers', async () => {
    const messages = await messagesOf('first', 'second')
    expect(await run(PUBLISH_TO_ALL, 'hello', 'first', 'unused', 'second')).toEqual([1, 0, 1])
    await until('both messages have arrived', () => messages.length === 2)
    expect(messages).toEqual(['hello on first', 'hello on second'])
  })

  it('may publish to a shard channel', async () => {
    expect(await run("return redis.call('SPUBLISH', 'news', 'text')")).toBe(0)
  })

  it('is stopped if it publishes for ever', async () => {
    const script = "while true do redis.call('PUBLISH', 'flood', ARGV[1]) end"
    await expect(run(script, 'x'.repeat(1_000))).rejects.toThrow(/more than \d+ (ms|bytes of text)/)
  })

  it.each([
    ["redis.call('PUBLISH', 'news')", /wrong number of arguments/],
    ["redis.call('GET', 'key')", /can only publish/],
    ["redis.call('SUBSCRIBE', 'news')", /can only publish/]
  ])('is refused %s', async (script, why) => {
    await expect(run(script)).rejects.toThrow(why)
  })

  it('is the only kind that may publish, because one with a key may run twice', async () => {
    await expect(runOn('news', "redis.call('PUBLISH', KEYS[1], 'text')")).rejects.toThrow(/unknown command/)
  })
})
