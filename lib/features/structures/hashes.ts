/** Commands on a hash, which is a Map from field to value. */
import type { Edit } from '../../base/codec/edits.ts'
import { exactSum, sumOf } from './decimals.ts'
import { bytesOf, type Command, type CommandReply, integerOf, Refusal, replyLimit, textOf } from './outcome.ts'
import { bytesOfName, copied, edited, nameOf, partsOf } from './parts.ts'

/** `HSET` and `HMSET`. `replyOf` gets the number of new fields. */
export function setFields(name: string, replyOf: (added: number) => CommandReply): Command {
  return (given, held) => {
    if (given.length % 2 === 1) throw new Refusal(`ERR wrong number of arguments for '${name}' command`)
    const fields = partsOf('hash', held)
    const added = new Set<string>()
    const edits: Edit[] = []
    for (let i = 0; i < given.length; i += 2) {
      const field = nameOf(given[i])
      if (!fields.has(field)) added.add(field)
      edits.push([field, copied(given[i + 1])])
    }
    return { reply: replyOf(added.size), ...edited('hash', held, edits) }
  }
}

export const setNewField: Command = ([field, value], held) => {
  const fields = partsOf('hash', held)
  if (fields.has(nameOf(field))) return { reply: 0 }
  return { reply: 1, ...edited('hash', held, [[nameOf(field), copied(value)]]) }
}

export const getField: Command = ([field], held) => ({ reply: valueIn(partsOf('hash', held), field) })

export const getFields: Command = (given, held) => {
  const fields = partsOf('hash', held)
  const counted = replyLimit()
  return { reply: given.map(field => counted(valueIn(fields, field))) }
}

function valueIn(fields: ReadonlyMap<string, unknown>, field: Buffer | undefined): Buffer | null {
  const value = fields.get(nameOf(field))
  return value === undefined ? null : bytesOf(value)
}

export const getAll: Command = (_, held) => ({
  reply: new Map([...partsOf('hash', held)].map(([field, value]) => [bytesOfName(field), bytesOf(value)]))
})

export const listFields: Command = (_, held) => ({ reply: [...partsOf('hash', held).keys()].map(bytesOfName) })

export const listValues: Command = (_, held) => ({ reply: [...partsOf('hash', held).values()].map(bytesOf) })

export const lengthOfField: Command = ([field], held) => ({
  reply: valueIn(partsOf('hash', held), field)?.length ?? 0
})

export const addToField: Command = ([field, given], held) => {
  const by = integerOf(given)
  const fields = partsOf('hash', held)
  const before = valueIn(fields, field)
  const sum = exactSum(before === null ? 0 : integerOf(before, 'ERR hash value is not an integer'), by)
  return { reply: sum, ...edited('hash', held, [[nameOf(field), copied(Buffer.from(String(sum)))]]) }
}

export const addDecimalToField: Command = ([field, given], held) => {
  // A wrong argument is refused first.
  const by = sumOf('0', textOf(given))
  const fields = partsOf('hash', held)
  const before = valueIn(fields, field)
  const sum = Buffer.from(sumOf(before === null ? '0' : textOf(before), by, 'ERR hash value is not a float'))
  return { reply: sum, ...edited('hash', held, [[nameOf(field), copied(sum)]]) }
}
