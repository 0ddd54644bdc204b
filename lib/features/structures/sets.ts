/** Commands on a set, which is a Set of members. */
import { type Command, countOf } from './outcome.ts'
import { bytesOfName, chosenFrom, edited, nameOf, partsOf } from './parts.ts'

export const addMembers: Command = (given, held) => {
  const members = partsOf('set', held)
  const added = [...new Set(given.map(nameOf))].filter(member => !members.has(member))
  const edits = added.map(member => [member, true])
  return { reply: added.length, ...edited('set', held, edits) }
}

export const hasMembers: Command = (given, held) => {
  const members = partsOf('set', held)
  return { reply: given.map(member => Number(members.has(nameOf(member)))) }
}

export const listMembers: Command = (_, held) => ({ reply: new Set([...partsOf('set', held)].map(bytesOfName)) })

/** Takes members out at random. Without a count it takes one, and returns it alone. */
export const popMembers: Command = ([count], held, { random }) => {
  const wanted = count === undefined ? 1 : countOf(count)
  const chosen = chosenFrom(partsOf('set', held), wanted, random)
  const bytes = chosen.map(bytesOfName)
  const edits = chosen.map(member => [member])
  return { reply: count === undefined ? (bytes[0] ?? null) : new Set(bytes), ...edited('set', held, edits) }
}
