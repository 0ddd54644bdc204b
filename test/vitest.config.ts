import { availableParallelism } from 'node:os'
import { resolve } from 'node:path'
import { defineConfig, type Plugin } from 'vitest/config'
import { BaseSequencer, type TestSpecification } from 'vitest/node'
import { FailuresFirst } from './reporter.ts'

/** These tests change the loaded modules, watch or measure the whole process, or start other processes. */
const ALONE = [
  'test/{e2e,next,package}/**/*.test.ts',
  'test/docs/ways.test.ts',
  'test/unit/adapters/{data-thread,timers}.test.ts',
  'test/unit/integrations/cli/join.test.ts',
  // The async context of its queries cannot be ended (`async-context.ts`).
  'test/unit/integrations/drizzle.test.ts',
  'test/property/{codec-values-without-native,piece-queue}.test.ts',
  'test/conformance/backpressure.test.ts'
]

/** These stories run once more, with few partitions and with members that have no feature. So the core stands alone. */
const CORE = ['test/scenario/{one-load,crashes,merge,ttl,leave-during-loads}.test.ts']

/** Each `fill` of an exists filter changes a record in each partition twice, and these tests make over a hundred of them. */
const WITH_FEW_PARTITIONS = ['test/features/exists-filter/{exists-filter,histories}.test.ts']

/** An eighth of the partitions. A `fill` still needs more than one batch of changes. */
const FEW_PARTITIONS: Plugin = {
  name: 'few-partitions',
  transform: {
    filter: { id: /\/lib\/placement\/hash\.ts$/ },
    handler: code => ({ code: code.replace(/(?<=const PARTITIONS = )\w+/, '$& / 8'), map: null })
  }
}

/**
 * Members under test warn on purpose. Simulated ones live for a moment, and a large heap collects most of them young. Each
 * story takes other paths, so V8 compiles all the time. With less inlining, that is cheaper.
 */
const FOR_SIMULATORS = [
  '--no-warnings',
  '--single-threaded-gc',
  '--min-semi-space-size=64',
  '--max-semi-space-size=64',
  '--initial-old-space-size=512',
  '--max-inlined-bytecode-size-cumulative=200'
]

/**
 * Vitest looks up an imported name at each use, and finds a getter in a dictionary. V8 can inline neither of them. So a
 * module that has run gets plain values, and becomes a prototype, because V8 gives those a fixed shape. No module may
 * export a variable that changes.
 */
const PLAIN_EXPORTS: Plugin = {
  name: 'plain-exports',
  transform: {
    filter: { id: /\.ts$/ },
    handler: code => ({
      code: `${code}
        for (const [name, value] of Object.entries(__vite_ssr_exports__))
          Object.defineProperty(__vite_ssr_exports__, name, { value, writable: true })
        Object.create(__vite_ssr_exports__)`,
      map: null
    })
  }
}

/** More processes than cores, because a part of them waits for sockets and timers. */
const WORKERS = availableParallelism() + 1

/**
 * Tests of sockets and processes wait most of the time. So they begin first, and the others run beside them. The long
 * histories of the simulator follow, so that none of them runs alone at the end.
 *
 * The files of a project stay together. Vitest ends a shared process if the next file belongs to another project, and a
 * new process compiles the whole mesh again.
 */
class WaitingFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const sorted = await super.sort(files)
    const isIn = (folders: RegExp) => (file: TestSpecification) => folders.test(file.moduleId)
    const [waiting, long] = [isIn(/\/test\/(e2e|next|conformance)\//), isIn(/\/test\/(sim|fuzz)\//)]
    const urgentFirst = [...new Set([...sorted.filter(waiting), ...sorted.filter(long), ...sorted])]
    return urgentFirst.sort((a, b) => a.project.name.localeCompare(b.project.name))
  }
}

/**
 * Each file of `ALONE` has a process of its own, and the others share a few. All of them run in parallel. No test measures
 * time, so a busy machine makes them slow, and never red.
 */
export default defineConfig({
  root: resolve(import.meta.dirname, '..'),
  plugins: [PLAIN_EXPORTS],
  test: {
    reporters: [new FailuresFirst()],
    sequence: { sequencer: WaitingFirst },
    includeTaskLocation: true,
    globalSetup: 'test/temporary-folder.ts',
    setupFiles: ['test/property-seed.ts', 'test/equality.ts'],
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
          exclude: [...ALONE, ...WITH_FEW_PARTITIONS],
          maxWorkers: WORKERS,
          // A new process for each file takes a third of the processor time. So files share the loaded modules, and no
          // test may leave them changed.
          isolate: false,
          execArgv: FOR_SIMULATORS,
          restoreMocks: true,
          // Vitest never forgets a spy. With its calls, a spy would keep a whole mesh in memory.
          mockReset: true
        }
      },
      {
        extends: true,
        plugins: [FEW_PARTITIONS],
        test: {
          name: 'core',
          include: CORE,
          maxWorkers: WORKERS,
          isolate: false,
          execArgv: FOR_SIMULATORS,
          setupFiles: ['test/without-features.ts']
        }
      },
      {
        extends: true,
        plugins: [FEW_PARTITIONS],
        test: {
          name: 'few-partitions',
          include: WITH_FEW_PARTITIONS,
          maxWorkers: WORKERS,
          isolate: false,
          execArgv: FOR_SIMULATORS
        }
      },
      {
        extends: true,
        test: { name: 'alone', include: ALONE, maxWorkers: WORKERS, setupFiles: ['test/e2e/node-warnings.ts'] }
      }
    ]
  }
})
