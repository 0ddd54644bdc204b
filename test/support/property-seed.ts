/**
 * Property tests get the same inputs in each run, so a test that was green stays green. `SEED=7 npm run only
 * test/property` tries other ones.
 */
import * as fc from 'fast-check'
import { SEED } from './run-seed.ts'

fc.configureGlobal({ seed: SEED })
