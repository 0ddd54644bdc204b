/**
 * How much other regions have to do with a cache. Each record keeps the mode of its cache. Other files ask the questions
 * below, so they need not know which modes there are.
 */

/** The order is part of rows, messages and files. */
export const REGION_MODES = ['none', 'invalidate', 'fetch', 'copy'] as const
export type RegionMode = (typeof REGION_MODES)[number]

/** A change takes its value along, so other regions have a copy of it. */
export function sendsValues(mode: RegionMode | undefined): boolean {
  return mode === 'copy'
}

/** A cache whose mode is unknown takes the values that come, because they are not sent again. */
export function takesValues(mode: RegionMode | undefined): boolean {
  return mode === undefined || sendsValues(mode)
}

/** Each load asks the other regions first. */
export function asksFirst(mode: RegionMode | undefined): boolean {
  return mode === 'fetch' || mode === 'copy'
}
