/** Strings for other purposes, made from the secret of a mesh. */
import { expect, it } from 'vitest'
import { derivedSecrets, meshKeys } from '../../../lib/adapters/mesh-keys.ts'

const OLD = 'an old secret of thirty-two bytes'
const NEW = 'a new secret of thirty-two bytes.'

it('everybody with the same secret gets the same string, and each purpose and mesh has its own', {
  tags: ['long']
}, async () => {
  const [text] = await derivedSecrets('page', 'shop', [OLD])
  expect(text).toMatch(/^[0-9a-f]{32}$/)
  expect(await derivedSecrets('page', 'shop', [NEW, OLD])).toEqual([expect.not.stringMatching(text as string), text])
  const others = [derivedSecrets('sessions', 'shop', [OLD]), derivedSecrets('page', 'stock', [OLD])]
  expect((await Promise.all(others)).flat()).not.toContain(text)
})

it('the string is no part of the key that opens the mesh', async () => {
  const [[text], [key]] = await Promise.all([derivedSecrets('key', 'shop', [OLD]), meshKeys('shop', [OLD])])
  expect(key?.hmacKey.toString('hex')).not.toContain(text)
  expect(key?.identity.toString('hex')).not.toContain(text?.slice(0, 16))
})
