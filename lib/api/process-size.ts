/**
 * How much memory a process with a full member takes, without its application. This is the formula of the sizing guide
 * (`docs/operations/sizing.md`). Its numbers are measured, and `npm run bench -- rss` checks them.
 */

const MB = 1024 ** 2
/** Node, the code, V8's young generation at its full size, and buffers that wait for the garbage collector. */
const BASE_BYTES = 300 * MB
/** A second V8 heap, with the same code and a young generation of its own. */
const THREAD_BYTES = 200 * MB
/** The slabs have dead cells, and V8 lets its heap grow to a multiple of the table of holders. */
const PER_MEMORY_BYTE = 1.5

interface MemorySettings {
  readonly memoryBytes: number
  readonly thread: boolean
}

export function processBytes({ memoryBytes, thread }: MemorySettings): number {
  return BASE_BYTES + (thread ? THREAD_BYTES : 0) + PER_MEMORY_BYTE * memoryBytes
}

/** Undefined if a full member fits into `limitBytes`, the memory of its container or machine. */
export function oversizeWarning(settings: MemorySettings, limitBytes: number): string | undefined {
  const neededBytes = processBytes(settings)
  if (neededBytes <= limitBytes) return undefined
  return `with a memory of ${inMb(settings.memoryBytes)}, this process may grow to ${inMb(neededBytes)} plus what the application needs, but its container or machine has only ${inMb(limitBytes)}, so it may be killed when the cache is full; lower the option memory, or raise the limit`
}

function inMb(bytes: number): string {
  return `${Math.round(bytes / MB)} MB`
}
