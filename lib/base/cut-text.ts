/** Truncates strings for messages. UTF-8 cannot encode half of a surrogate pair, so a pair is never split. */

/** Shortens a string to `unitsMax` code units. A shortened string ends with an ellipsis. No result has half a pair. */
export function cutText(text: string, unitsMax: number): string {
  if (text.length <= unitsMax) return text.toWellFormed()
  const end = opensPair(text, unitsMax - 2) ? unitsMax - 2 : unitsMax - 1
  return `${text.slice(0, end).toWellFormed()}…`
}

function opensPair(text: string, at: number): boolean {
  const second = text.charCodeAt(at + 1)
  return (text.charCodeAt(at) & 0xfc00) === 0xd800 && (second & 0xfc00) === 0xdc00
}
