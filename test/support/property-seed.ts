/**
 * Property tests get the same inputs in each run, so a test that was green stays green. `SEED=7 npm run only
 * test/property` tries other ones.
 */
import fc from 'fast-check'

fc.configureGlobal({ seed: Number(process.env.SEED ?? 1) })
