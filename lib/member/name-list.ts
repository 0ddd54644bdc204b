/** Lists members or caches in a warning, which must stay short in a large mesh. */

const NAMES_MAX = 5

export function listOf(names: readonly string[]): string {
  const more = names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : ''
  return `${names.toSorted().slice(0, NAMES_MAX).join(', ')}${more}`
}
