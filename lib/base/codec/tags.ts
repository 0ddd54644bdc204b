/**
 * Tags of a value: short strings that invalidate many values at once. Members send and store them as opaque bytes, and
 * decode them only where the strings are needed.
 */
import { disregard } from '../async.ts'
import { got, MeshError } from '../errors.ts'
import { shortAscii } from '../strings.ts'

/** Tags are few and short, because they are stored with each value. */
export const TAGS_MAX = 64
const TAG_BYTES_MAX = 200
/** The largest size of encoded tags. */
export const TAGS_BYTES_MAX = TAGS_MAX * (TAG_BYTES_MAX + 1)

export const NO_TAGS = new Uint8Array(0)

/** Without `ignoreBOM`, the tag U+FEFF would become an empty string, which stands for all tags. */
const decoder = new TextDecoder('utf-8', { ignoreBOM: true })

export function checkTags(tags: unknown, name: string): asserts tags is readonly string[] {
  const isList = Array.isArray(tags) && tags.length <= TAGS_MAX
  const wrongAt = isList ? tags.findIndex(tag => !isTag(tag)) : -1
  if (isList && wrongAt === -1) return
  disregard(tags)
  const given = isList ? `${got(tags[wrongAt])} at [${wrongAt}]` : got(tags)
  throw new MeshError(
    'ERR_MESH_OPTION',
    `Expected ${name} to be at most ${TAGS_MAX} well-formed strings of 1 to ${TAG_BYTES_MAX} bytes each, got ${given}. Write tags: ['user:42'].`
  )
}

/** Encodes each tag once, in string order. */
export function encodeTags(tags: unknown, name: string): Uint8Array {
  if (tags === undefined) return NO_TAGS
  checkTags(tags, name)
  if (tags.length === 0) return NO_TAGS
  const parts = [...new Set(tags)].sort().map(tag => Buffer.from(tag))
  const bytes = new Uint8Array(parts.reduce((sum, part) => sum + part.length + 1, 0))
  let at = 0
  for (const part of parts) {
    bytes[at] = part.length
    bytes.set(part, at + 1)
    at += part.length + 1
  }
  return bytes
}

/** Decodes the bytes of `encodeTags`. Other bytes give the tags that can be read from them. */
export function decodeTags(bytes: Uint8Array): readonly string[] {
  const tags: string[] = []
  for (let at = 0; at < bytes.length; at += (bytes[at] as number) + 1) {
    const length = Math.min(bytes[at] as number, bytes.length - at - 1)
    tags.push(shortAscii(bytes, at + 1, length) ?? decoder.decode(bytes.subarray(at + 1, at + 1 + length)))
  }
  return tags
}

export function isTag(tag: unknown): boolean {
  return typeof tag === 'string' && tag !== '' && tag.isWellFormed() && Buffer.byteLength(tag) <= TAG_BYTES_MAX
}

export function hasOneOf(encoded: Uint8Array | undefined, tags: readonly string[]): boolean {
  return tags.length > 0 && decodeTags(encoded ?? NO_TAGS).some(tag => tags.includes(tag))
}
