/**
 * Changes of a Map, a Set or an array. They are written behind the encoded value, so a small change of a large value costs
 * little.
 *
 *   Map      ['price', 4] writes an entry, and ['price'] deletes it
 *   Set      ['ada', true] adds a member, and ['ada'] deletes it
 *   array    [at, removed, ...items] replaces items, like `splice`
 */
export type Edit = readonly unknown[]

const ARGUMENTS_MAX = 1_000

/** Changes the value itself. */
export function edit(value: unknown, edits: readonly Edit[]): void {
  if (!(value instanceof Map || value instanceof Set)) return editList(value as unknown[], edits as ListEdit[])
  for (const [name, part] of edits) {
    if (part === undefined) value.delete(name)
    else if (value instanceof Map) value.set(name, part)
    else value.add(name)
  }
}

type ListEdit = readonly [at: number, removed: number, ...items: unknown[]]

/** A queue has thousands of edits at its head, and `splice` would move all items for each. So only `start` moves. */
function editList(list: unknown[], edits: readonly ListEdit[]): void {
  let start = 0
  for (const each of edits) if (each[0] === 0 && each[1] === 0) start += each.length - 2
  if (start > 0) replaceItems(list, 0, 0, Array(start).fill(null))
  for (const [at, removed, ...items] of edits) {
    if (at === 0 && removed === 0) for (const item of items.reverse()) list[--start] = item
    else if (at === 0 && items.length === 0) start = Math.min(start + removed, list.length)
    else replaceItems(list, start + at, removed, items)
  }
  if (start > 0) list.splice(0, start)
}

function replaceItems(list: unknown[], at: number, removed: number, items: readonly unknown[]): void {
  // A call takes a limited number of arguments.
  if (items.length <= ARGUMENTS_MAX) {
    list.splice(at, removed, ...items)
    return
  }
  const behind = list.splice(at).slice(removed)
  for (const item of items) list.push(item)
  for (const item of behind) list.push(item)
}
