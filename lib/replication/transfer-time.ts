/**
 * Estimates how long a member needs to send all its records, for the decision in replication.md P11.
 *
 * `transferRate` is only the upper limit. Under a CPU limit, or with small records, a transfer is bound by CPU time. The
 * two costs below were fitted to `leave` of four processes with a limit of 250m. With values of 50 bytes, 2.5 KB and
 * 100 KB, the estimate was within a fifth of the measured time, less the fixed 0.7 s that an empty member needs too.
 */
import type { Store } from '../store/store.ts'

const CPU_MS_PER_RECORD = 0.006
const CPU_MS_PER_BYTE = 8 / 1024 ** 2

export function transferMsOf(
  { size, bytes }: Pick<Store, 'size' | 'bytes'>,
  bytesPerSecond: number,
  cpuLimit: number
): number {
  const cpuMs = size * CPU_MS_PER_RECORD + bytes * CPU_MS_PER_BYTE
  // The event loop cannot use more than one core, however high the limit is.
  return Math.max((1_000 * bytes) / bytesPerSecond, cpuMs / Math.min(1, cpuLimit))
}
