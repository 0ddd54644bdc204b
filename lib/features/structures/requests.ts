/** Builds the request of a command, and the error for one that is refused. */
import { backupTermsOf, ttlMsOf } from '../../api/call-options.ts'
import type { CommandArguments, CommandName } from '../../api/commands.ts'
import { addressOf } from '../../api/requests.ts'
import type { Key } from '../../base/codec/keys.ts'
import { NO_TAGS } from '../../base/codec/tags.ts'
import { defaultCodec } from '../../base/codec/values.ts'
import { MeshError, refuse } from '../../base/errors.ts'
import type { ChangeOf } from '../../cluster/rpc/messages.ts'
import { type CacheDefinition, lifetimeTermsOf } from '../../cluster/topology/cache-definition.ts'
import { COMMAND_NAMES, traitOf } from './commands.ts'
import { VALUE_TOO_LARGE } from './outcome.ts'

/** The most arguments that fit into a message, in bytes. The message also holds the length of each one. */
const ARGUMENTS_BYTES_MAX = 15 * 1024 ** 2
const ARGUMENT_OVERHEAD_BYTES = 16
/** Only these commands compress the value. The others change a small part, and would recompress all of it each time. */
const REPLACES_VALUE: ReadonlySet<CommandName> = new Set(['SET', 'SETNX', 'SETEX', 'PSETEX', 'GETSET'] as const)

/** The request for a command. Its arguments are bytes, as a client of our Redis server sends them. */
export function applyOf(
  definition: CacheDefinition,
  key: Key,
  command: CommandName,
  given: CommandArguments
): ChangeOf<'apply'> {
  const { name, valueBytesMax } = definition
  if (!COMMAND_NAMES.has(command))
    return refuse(
      `the command for apply of cache '${name}'`,
      `one of ${[...COMMAND_NAMES].join(', ')}`,
      command,
      "Write cache.apply(key, 'INCR')."
    )
  const trait = traitOf(command)
  const suitsCache = trait === 'readsTime' || (trait === 'readsType' && definition.serializer === defaultCodec)
  if (!suitsCache) checkTakesCommands(definition)
  const bytes = given.map(each => bytesOfArgument(each, definition))
  const total = bytes.reduce((sum, each) => sum + each.length + ARGUMENT_OVERHEAD_BYTES, 0)
  if (total > ARGUMENTS_BYTES_MAX)
    return refuse(
      `the arguments for apply of cache '${name}'`,
      `at most ${ARGUMENTS_BYTES_MAX} bytes, with ${ARGUMENT_OVERHEAD_BYTES} more for each`,
      total,
      'Write them in several calls.'
    )
  return {
    type: 'apply',
    ...addressOf(definition, key),
    command,
    arguments: bytes,
    bytesMax: valueBytesMax,
    compress: definition.compress && REPLACES_VALUE.has(command),
    ttlMs: ttlMsOf(definition, undefined),
    keep: lifetimeTermsOf(definition, NO_TAGS),
    ...backupTermsOf(definition, 'cache', undefined)
  }
}

export function checkTakesCommands({ name, serializer, writer, tagsOf }: CacheDefinition): void {
  if (serializer === defaultCodec && writer === undefined && tagsOf === undefined) return
  let option = 'codec'
  if (writer !== undefined) option = 'writer'
  else if (tagsOf !== undefined) option = 'tags'
  throw new MeshError(
    'ERR_MESH_OPTION',
    `The cache '${name}' has the option ${option}, so it does not take this command. Read the whole value with get, and write it with set or update.`,
    { cache: name }
  )
}

export function bytesOfArgument(given: unknown, { name }: CacheDefinition): Uint8Array {
  // Copy the bytes: the request is sent later and may be retried, and the caller may change them meanwhile.
  if (given instanceof Uint8Array) return Buffer.from(given)
  if (typeof given === 'string' || typeof given === 'number') return Buffer.from(String(given))
  return refuse(
    `each argument of a command of cache '${name}'`,
    'a string, a number or bytes',
    given,
    "Write cache.apply(key, 'INCRBY', 5)."
  )
}

/**
 * The error for a retried command that was applied, but whose reply was too large to keep or to travel with the record
 * (requests.md Q1).
 */
export function lostReply({ name }: CacheDefinition, key: Key, command: string): MeshError {
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `${command} has run in cache '${name}', but its large reply was lost with a link or a primary. Read the key before you try again.`,
    { cache: name, key: String(key), outcome: 'unknown', retryable: false }
  )
}

/** The cause has the words of Redis, for clients that look at them. */
export function refusedCommand(
  { name, valueBytesMax }: CacheDefinition,
  key: Key,
  command: string,
  refusal: string
): MeshError {
  const details = { cache: name, key: String(key), cause: new Error(refusal) }
  if (refusal.startsWith(VALUE_TOO_LARGE))
    return new MeshError(
      'ERR_MESH_VALUE_TOO_LARGE',
      `Expected a value of at most ${valueBytesMax} bytes, and ${command} would make a larger one. Nothing was changed. Raise maxValueBytes of cache '${name}', or use several keys.${refusal.slice(VALUE_TOO_LARGE.length)}`,
      details
    )
  return new MeshError(
    'ERR_MESH_VALUE',
    `The value in cache '${name}' or an argument does not suit ${command}, and nothing was changed: ${refusal}.`,
    details
  )
}
