import { LoaderRunner } from '../../lib/cache/loading/loader-runner.ts'
import { plant } from './plant.ts'

/**
 * Until the test ends, each primary runs its own loader, as it does once its process has had traffic (loads.md F12).
 * Real traffic would add calls to the loaders and metrics that the test counts.
 */
export function assumeWorkingLoaders(): void {
  plant(LoaderRunner.prototype, 'hasWorkingLoader', () => true)
}
