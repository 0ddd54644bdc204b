import { defineConfig } from 'vitest/config'
import { BaseSequencer, type TestSpecification } from 'vitest/node'
import { FailuresFirst } from './reporter.ts'

/** These tests change the loaded modules, watch or measure the whole process, or start other processes. */
const ALONE = [
  'test/{e2e,next,package}/**/*.test.ts',
  'test/docs/ways.test.ts',
  'test/property/{codec-values-without-native,byte-queue}.test.ts',
  'test/conformance/backpressure.test.ts'
]

/** These stories run once more, with members that have no feature. So the core stands alone. */
const CORE = ['test/scenario/{one-load,crashes,merge,ttl,leave-during-loads}.test.ts']

/**
 * Tests of sockets and processes wait most of the time. So they begin first, and the others run beside them. The long
 * histories of the simulator follow, so that none of them runs alone at the end.
 */
class WaitingFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const sorted = await super.sort(files)
    const isIn = (folders: RegExp) => (file: TestSpecification) => folders.test(file.moduleId)
    const [waiting, long] = [isIn(/\/test\/(e2e|next|conformance)\//), isIn(/\/test\/(sim|fuzz)\//)]
    return [...new Set([...sorted.filter(waiting), ...sorted.filter(long), ...sorted])]
  }
}

/**
 * Each file of `ALONE` has a process of its own, and the others share a few. All of them run in parallel. No test measures
 * time, so a busy machine makes them slow, and never red.
 */
export default defineConfig({
  root: new URL('..', import.meta.url).pathname,
  test: {
    reporters: [new FailuresFirst()],
    sequence: { sequencer: WaitingFirst },
    includeTaskLocation: true,
    setupFiles: ['test/property-seed.ts'],
    tags: [{ name: 'long', description: 'not part of `npm test`, but of `npm run test:all`' }],
    // A test that hangs ends after this time. No test depends on it.
    testTimeout: 600_000,
    hookTimeout: 600_000,
    projects: [
      {
        extends: true,
        test: {
          name: 'inside',
          include: ['test/**/*.test.ts'],
          exclude: ALONE,
          maxWorkers: '100%',
          // A new process for each file takes a third of the processor time. So files share the loaded modules, and no
          // test may leave them changed.
          isolate: false,
          // Members under test warn on purpose.
          execArgv: ['--no-warnings', '--single-threaded-gc'],
          restoreMocks: true
        }
      },
      {
        extends: true,
        test: {
          name: 'core',
          include: CORE,
          maxWorkers: '100%',
          execArgv: ['--no-warnings', '--single-threaded-gc'],
          setupFiles: ['test/without-features.ts']
        }
      },
      {
        extends: true,
        test: { name: 'alone', include: ALONE, maxWorkers: '100%', setupFiles: ['test/e2e/node-warnings.ts'] }
      }
    ]
  }
})
