import { describe, expect, it } from 'vitest'
import type { Key } from '../../../lib/index.ts'
import { durationMs, parseKey, wholeNumber } from '../../../lib/integrations/cli/arguments.ts'
import { WrongUsage } from '../../../lib/integrations/cli/call.ts'
import { invocationOf } from '../../../lib/integrations/cli/command-line.ts'
import { COMMANDS } from '../../../lib/integrations/cli/commands.ts'

describe('the command line', () => {
  it('may have its options anywhere', () => {
    const invocation = invocationOf(['--mesh', 'shop', 'get', 'products', '--timeout', '1.5s', 'lamp', '--json'])
    const options = { mesh: 'shop', json: true }
    expect(invocation).toMatchObject({ command: COMMANDS.get, args: ['products', 'lamp'], options, timeoutMs: 1_500 })
  })

  it('takes a negative number after two dashes', () => {
    expect(invocationOf(['set', 'stock', 'lamp', '--ttl', '1h', '--', '-5'])).toMatchObject({
      args: ['stock', 'lamp', '-5']
    })
  })

  it.each([
    [[], /^Expected a command: top, members/],
    [['explian'], /no command 'explian'.*explain/],
    [['toString'], /no command 'toString'/],
    [
      ['get', 'products'],
      /^Expected 2 arguments in cachemesh get <cache> <key>, got 1\. .*: cachemesh get products lamp/
    ],
    [['get', 'products', 'lamp', '--ttl', '1h'], /get takes no --ttl. See cachemesh get --help/],
    [['postgres'], /^Expected at least 1 argument/],
    [['clear', 'products', 'pages'], /^Expected at most 1 argument/],
    [['clear', '--tag', ''], /^Expected a value for --tag, got an empty string\. .*variable/],
    [['get', 'products', ''], /^Expected a value for <key>/],
    [['postgres', 'products', ''], /^Expected a value for <table…>/],
    [['clear', 'products', '--prefix', ''], /^Expected a value for --prefix/],
    [['top', '--seeds', 'a:1', '--seeds=b:1'], /^Expected --seeds once, got it several times\. Separate/],
    [['top', '--colour'], /^Unknown option '--colour'\. See cachemesh --help\.$/],
    [['set', 'stock', 'lamp', '-1'], /^Unknown option '-1'\. If it is a key or a value, .* then --,/],
    [['top', '--mesh'], /^Option '.*--mesh <value>' argument missing\. See/],
    [['top', '--mesh', '--json'], /^Option '.*--mesh.*' argument is ambiguous\. See/],
    [['top', '--timeout', '5'], /--timeout as a time above 0 up to 1h, got '5'.*30s/],
    [['top', '--timeout', '2h'], /up to 1h/],
    [['demo', '--mesh', 'shop'], /^The command demo takes no --mesh/],
    [['top', '--secret=hunter2'], /^(?!.*hunter2).*CACHEMESH_SECRET.*--secret-file/]
  ] satisfies [string[], RegExp][])('answers %j with one line that says what to do', (argv, advice) => {
    expect(() => invocationOf(argv)).toThrow(WrongUsage)
    expect(() => invocationOf(argv)).toThrow(advice)
    expect(() => invocationOf(argv)).not.toThrow('\n')
  })

  it('explains each command with examples that it takes itself', () => {
    for (const [name, { examples }] of Object.entries(COMMANDS)) {
      const invocation = invocationOf([name, '--help'])
      const text = invocation.kind === 'help' ? invocation.text : ''
      expect(text.split('\n').filter(line => line.length > 120)).toEqual([])
      for (const example of examples) {
        expect(text).toContain(example)
        const [, ...argv] = [...example.matchAll(/'([^']*)'|\S+/g)].map(([word, quoted]) => quoted ?? word)
        expect(invocationOf(argv)).toMatchObject({ kind: 'command', command: COMMANDS[name] })
      }
    }
  })
})

it('reads every key that a cache can have', () => {
  const keys: Key[] = ['lamp', '42', ['user', 42], '[::1]', '"quoted"']
  const texts = ['lamp', '42', '["user",42]', '"[::1]"', String.raw`"\"quoted\""`]
  expect(texts.map(parseKey)).toEqual(keys)
  expect(() => parseKey('[user,42]')).toThrow(/shell removes quotes.*'\["user",42\]'/)
})

it('reads whole numbers within their limits', () => {
  expect(wholeNumber('--members', '5', 2, 9)).toBe(5)
  for (const wrong of ['', '1', '10', '2.5', '-3', 'five'])
    expect(() => wholeNumber('--members', wrong, 2, 9), wrong).toThrow(/^Expected --members .* from 2 to 9, got/)
})

it('reads durations with a unit', () => {
  expect(['500ms', '1.5s', '2m', '1h', '7d'].map(text => durationMs('ttl', text, Number.POSITIVE_INFINITY))).toEqual([
    500, 1_500, 120_000, 3_600_000, 604_800_000
  ])
  for (const wrong of ['', '5', '0s', '-1s', '1 h', 'forever'])
    expect(() => durationMs('ttl', wrong, Number.POSITIVE_INFINITY), wrong).toThrow(WrongUsage)
})
