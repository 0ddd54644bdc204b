/** A short `npm run fuzz` with a fixed seed, and planted bugs that the fuzzer must find. The long one runs at night. */

import { afterEach, describe, expect, it, vi } from 'vitest'
import { FrameReader } from '../../../lib/adapters/libp2p/frame-stream.ts'
import { zlibCompressor } from '../../../lib/adapters/zlib.ts'
import { ByteReader } from '../../../lib/base/bytes.ts'
import { RpcClient } from '../../../lib/cluster/rpc/client.ts'
import { FrameBuilder, readFrame } from '../../../lib/cluster/rpc/frame.ts'
import { Links } from '../../../lib/cluster/rpc/links.ts'
import { MESSAGE_TYPES } from '../../../lib/cluster/rpc/messages.ts'
import { Input } from '../../../lib/integrations/server/input.ts'
import { MeshClock } from '../../../lib/store/version.ts'
import { AllocationMeter } from './allocation.ts'
import { DECODERS, type Decoder } from './decoders.ts'
import { Dice } from './dice.ts'
import { checkAssembly, randomMessage } from './messages.ts'
import { CAMPAIGNS, type Campaign, fuzz, replay } from './run.ts'

const MESSAGES_OF_A_KIND = 100

describe('hostile inputs', () => {
  it.each(CAMPAIGNS)('cause no failure in the campaign "$name"', { tags: ['long'] }, async campaign => {
    const { accepted, refused } = await expectNoFailure(campaign, 'vitest', 10_000)
    // A decoder is tested only if it gets both valid and invalid inputs. With another seed, a small campaign may have none.
    expect(Math.min(accepted, refused)).toBeGreaterThan((accepted + refused) / 50)
  })

  it('have the same results with the same seed, and differ with another seed', { tags: ['long'] }, async () => {
    const decoder = decoderOf('frame')
    const inputsOf = (seed: string): string => {
      const dice = new Dice(seed)
      return Array.from({ length: 50 }, () => Buffer.from(decoder.make(dice)).toString('hex')).join()
    }
    // Mutations may splice in parts of the previous frame. The first call makes one.
    inputsOf('a')
    expect(inputsOf('b')).not.toBe(inputsOf('a'))
    const first = await fuzz(decoder, 's', 2_000)
    const second = await fuzz(decoder, 's', 2_000)
    expect([first.accepted, first.refused]).toEqual([second.accepted, second.refused])
  })

  it('can be replayed from hex', { tags: ['long'] }, async () => {
    expect(await replay('key', Uint8Array.from(Buffer.from('sab', 'utf16le')))).toBe('accepted')
    expect(await replay('key', Uint8Array.from(Buffer.from('xab', 'utf16le')))).toBe('refused')
    await expect(replay('kex', new Uint8Array())).rejects.toThrow(/no decoder 'kex'/)
  })
})

describe('messages', () => {
  it.each(MESSAGE_TYPES)('of kind %s are decoded to the same fields', kind => {
    const dice = new Dice(`messages/${kind}`)
    for (let call = 0; call < MESSAGES_OF_A_KIND; call++) {
      const message = randomMessage(dice, kind)
      const builder = new FrameBuilder()
      builder.add(call, message)
      const frame = readFrame(builder.finish({ clockMs: 1, viewHash: 2 }))
      expect(frame).toStrictEqual({ clockMs: 1, viewHash: 2, messages: [{ call, message }] })
    }
  })

  it('have the same bytes in a frame of the fuzzer as in a frame of a member', () => {
    expect(() => checkAssembly(new Dice('assembly'))).not.toThrow()
  })
})

describe('the allocation meter', () => {
  it('counts memory in the heap and outside of it, even if it is garbage already', { tags: ['long'] }, () => {
    const meter = new AllocationMeter()
    const kept: unknown[] = []
    meter.clean()
    const heap = meter.knownBytesOf(() => kept.push(new Array(20_000).fill(1.5)))
    const outside = meter.knownBytesOf(() => kept.push(Buffer.allocUnsafeSlow(1_000_000)))
    const garbage = meter.knownBytesOf(() => void new Uint8Array(500_000))
    expect(kept.length).toBeGreaterThanOrEqual(2)
    expect(heap).toBeGreaterThan(150_000)
    expect(outside).toBeGreaterThan(990_000)
    expect(garbage).toBeGreaterThan(490_000)
  })
})

describe('the fuzzer finds', () => {
  afterEach(() => vi.restoreAllMocks())

  const messageOfFailure = async (decoder: Decoder, inputs = 4_000): Promise<string> => {
    const { failure } = await fuzz(decoder, 'planted', inputs)
    return failure?.error.message ?? 'nothing'
  }

  it.each(['frame', 'gossip'])(
    'a %s decoder that allocates as much memory as a length claims',
    { tags: ['long'] },
    async name => {
      const { length } = ByteReader.prototype
      vi.spyOn(ByteReader.prototype, 'length').mockImplementation(function (this: ByteReader, max, field) {
        const claimed = length.call(this, 2 ** 32, field)
        new Uint8Array(Math.min(claimed, 2 ** 26))
        if (claimed > max) throw new RangeError(`planted refusal of ${field}`)
        return claimed
      })
      expect(await messageOfFailure(decoderOf(name))).toMatch(/bytes were allocated for|^planted refusal of /)
    }
  )

  it('a frame decoder that throws an undocumented error', { tags: ['long'] }, async () => {
    const { text } = ByteReader.prototype
    vi.spyOn(ByteReader.prototype, 'text').mockImplementation(function (this: ByteReader, max, field) {
      const decoded = text.call(this, max, field)
      if (decoded.includes('€')) throw new TypeError('planted')
      return decoded
    })
    expect(await messageOfFailure(decoderOf('frame'))).toBe('planted')
  })

  it('a frame decoder that accepts NaN', { tags: ['long'] }, async () => {
    const frame = decoderOf('frame')
    const read = (input: Uint8Array): unknown => {
      const decoded = readFrame(input)
      return {
        ...decoded,
        messages: decoded.messages.map(each => ({ ...each, message: { ...each.message, stamp: Number.NaN } }))
      }
    }
    expect(await messageOfFailure({ ...frame, read })).toMatch(/NaN was accepted/)
  })

  it('a decoder of agreement messages that ignores a byte', { tags: ['long'] }, async () => {
    const decoder = decoderOf('agreement message')
    const read = (input: Uint8Array): unknown => {
      const copy = input.slice()
      if (copy.length > 0) copy[0] = 1
      return decoder.read(copy)
    }
    expect(await messageOfFailure({ ...decoder, read })).toMatch(/encoded differently/)
  })

  it('a stream reader that loses a byte of a long piece', { tags: ['long'] }, async () => {
    const { push } = FrameReader.prototype
    vi.spyOn(FrameReader.prototype, 'push').mockImplementation(function (this: FrameReader, piece, wanted) {
      return push.call(this, piece.length > 58 ? piece.subarray(1) : piece, wanted)
    })
    expect(await messageOfFailure(decoderOf('stream'))).not.toBe('nothing')
  })

  it('a Memcached server that skips a refused value only if all of it is here', { tags: ['long'] }, async () => {
    vi.spyOn(Input.prototype, 'skip').mockImplementation(Input.prototype.block)
    expect(await messageOfFailure(decoderOf('memcached'))).toMatch(/another division/)
  })

  it('a value decoder that throws an undocumented error', { tags: ['long'] }, async () => {
    const value = decoderOf('value')
    const isRefusal = (error: unknown): boolean => value.isRefusal(error)
    const read = (input: Uint8Array): unknown => {
      if (input[0] === 0xdc) throw new RangeError('planted')
      return value.read(input)
    }
    const make = (dice: Dice): Uint8Array => value.make(dice)
    expect(await messageOfFailure({ ...value, make, read, isRefusal }, 40_000)).toBe('planted')
  })

  it('a decompressor that allocates as much memory as a length claims', { tags: ['long'] }, async () => {
    const { decompress } = zlibCompressor
    vi.spyOn(zlibCompressor, 'decompress').mockImplementation((bytes, bytesMax) => {
      new Uint8Array(bytesMax)
      return decompress(bytes, bytesMax)
    })
    expect(await messageOfFailure(decoderOf('compressed'))).toMatch(/bytes were allocated for/)
  })

  it('a value decoder that returns a view of the input', { tags: ['long'] }, async () => {
    const value = decoderOf('value')
    const read = (input: Uint8Array): unknown => (input[0] === 4 ? input.subarray(1) : value.read(input))
    expect(await messageOfFailure({ ...value, read })).toMatch(/shares its memory/)
  })

  it('a key decoder that accepts a second string for the same key', { tags: ['long'] }, async () => {
    const key = decoderOf('key')
    const read = (input: Uint8Array): unknown => {
      const text = Buffer.from(input).toString('utf16le')
      return text.startsWith('a[ ') ? JSON.parse(text.slice(1)) : key.read(input)
    }
    expect(await messageOfFailure({ ...key, read })).not.toBe('nothing')
  })

  it('a failure decoder that throws', { tags: ['long'] }, async () => {
    const failure = decoderOf('failure')
    const read = (input: Uint8Array): unknown => JSON.parse(Buffer.from(input).toString('utf16le'))
    expect(await messageOfFailure({ ...failure, read })).not.toBe('nothing')
  })

  it('a member that uses the clock of a frame before it has checked the frame', async () => {
    const times = { monotonic: () => 1, wall: () => 1, cpuMs: () => 1, cpuLimit: () => 1 }
    const clock = { ...times, after: () => () => {}, defer: () => {} }
    const { onFrame } = Links.prototype
    vi.spyOn(Links.prototype, 'onFrame').mockImplementation(function (this: Links, peer, lane, bytes) {
      new MeshClock(clock).observe(1)
      onFrame.call(this, peer, lane, bytes)
    })
    expect(await failureInMember()).toMatch(/changed the member/)
  })

  it('a member that throws an error when it gets a reply', { tags: ['long'] }, async () => {
    const { reply } = RpcClient.prototype
    vi.spyOn(RpcClient.prototype, 'reply').mockImplementation(function (this: RpcClient, ...args) {
      if (args[2].type === 'absent') throw new TypeError('planted')
      reply.apply(this, args)
    })
    expect(await failureInMember()).toBe('planted')
  })

  async function failureInMember(): Promise<string | undefined> {
    const member = CAMPAIGNS.find(({ name }) => name === 'member')
    return (await member?.run('planted', 1_000))?.failure?.error.message
  }
})

function decoderOf(name: string): Decoder {
  return DECODERS.find(decoder => decoder.name === name) as Decoder
}

/** All campaigns together get `inputsOfAll`. */
async function expectNoFailure(campaign: Campaign, seed: string, inputsOfAll: number) {
  const inputs = Math.ceil((inputsOfAll * campaign.share) / CAMPAIGNS.reduce((sum, { share }) => sum + share, 0))
  const { failure, accepted, refused } = await campaign.run(seed, inputs)
  expect(failure, `npm run fuzz -- --seed ${seed} --only ${campaign.name} --inputs ${inputs}`).toBeUndefined()
  expect(accepted + refused).toBe(inputs)
  return { accepted, refused }
}
