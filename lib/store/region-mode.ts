/**
 * The region modes, which decide what a cache exchanges with other regions. Each record stores the mode of its cache.
 * Other files use the predicates below, and so do not depend on the list of modes.
 */

/** The order is part of rows, messages and files. */
export const REGION_MODES = ['none', 'invalidate', 'fetch', 'copy'] as const
export type RegionMode = (typeof REGION_MODES)[number]

/** Whether changes are sent with their values, so that other regions have a copy. */
export function sendsValues(mode: RegionMode | undefined): boolean {
  return mode === 'copy'
}

/** Whether received values are stored. They are if the mode is unknown, because they are not sent again. */
export function takesValues(mode: RegionMode | undefined): boolean {
  return mode === undefined || sendsValues(mode)
}

/** Whether each load first requests the value from the other regions. */
export function fetchesFromRegions(mode: RegionMode | undefined): boolean {
  return mode === 'fetch' || mode === 'copy'
}
