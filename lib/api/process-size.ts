/**
 * How much memory a process with a full member takes, without its application. This is the formula of the sizing guide
 * (`docs/operations/sizing.md`). Its numbers are measured, and `npm run bench -- rss` checks them.
 */

const MB = 1024 ** 2
/** Node, the code, V8's young generation with semi-spaces of 16 MB, and buffers that wait for the garbage collector. */
const BASE_BYTES = 200 * MB
/** A second V8 heap with the same code. */
const THREAD_BYTES = 100 * MB
/** When the sizes of values change, malloc keeps the holes that are too small for the new ones. */
const PER_STORED_BYTE = 2
/** The table of holders takes half as much again, and V8 lets its heap grow to a multiple of the live objects. */
const PER_NEAR_BYTE = 4
/** Near copies lie in the V8 heap, which must have room for the application too. */
const DEFAULT_NEAR_BYTES_MAX = 128 * MB

interface MemorySettings {
  readonly memoryBytes: number
  readonly nearMemoryBytes: number
  readonly weight: number
  readonly thread: boolean
}

export function defaultNearMemoryBytes(memoryBytes: number): number {
  return Math.min(DEFAULT_NEAR_BYTES_MAX, Math.floor(memoryBytes / 3))
}

export function processBytes({ memoryBytes, nearMemoryBytes, weight, thread }: MemorySettings): number {
  const storedBytes = weight === 0 ? 0 : memoryBytes
  return BASE_BYTES + (thread ? THREAD_BYTES : 0) + PER_STORED_BYTE * storedBytes + PER_NEAR_BYTE * nearMemoryBytes
}

/** Undefined if a full member fits into `limitBytes`, the memory of its container or machine. */
export function oversizeWarning(settings: MemorySettings, limitBytes: number): string | undefined {
  const neededBytes = processBytes(settings)
  if (neededBytes <= limitBytes) return undefined
  const options = `memory of ${inMb(settings.memoryBytes)} and nearMemory of ${inMb(settings.nearMemoryBytes)}`
  return `with ${options}, this process may grow to ${inMb(neededBytes)} plus what the application needs, but its container or machine has only ${inMb(limitBytes)}, so it may be killed when the cache is full; lower these options, or raise the limit`
}

function inMb(bytes: number): string {
  return `${Math.round(bytes / MB)} MB`
}
