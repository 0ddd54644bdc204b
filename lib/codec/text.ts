/**
 * Checks of a string before it becomes bytes: whether it survives, and where it may be cut.
 *
 * UTF-8 has no place for half of a surrogate pair. Encoders silently write U+FFFD instead, so two different strings
 * become one. Callers refuse the text if that matters.
 */

interface WellFormed {
  isWellFormed(): boolean
}

/** False if a surrogate has no partner. It takes constant time for Latin-1 text, and nearly all keys are Latin-1. */
export function isWellFormed(text: string): boolean {
  // Every supported Node has this method, but the type library of this project does not.
  return (text as unknown as WellFormed).isWellFormed()
}

/** Shortens a text to `unitsMax` code units. A shortened text ends with an ellipsis, and never with half a pair. */
export function cutText(text: string, unitsMax: number): string {
  if (text.length <= unitsMax) return text
  const end = opensPair(text, unitsMax - 2) ? unitsMax - 2 : unitsMax - 1
  return `${text.slice(0, end)}…`
}

function opensPair(text: string, at: number): boolean {
  const second = text.charCodeAt(at + 1)
  return (text.charCodeAt(at) & 0xfc00) === 0xd800 && (second & 0xfc00) === 0xdc00
}
