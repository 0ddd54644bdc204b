/**
 * The features of every member. Two more depend on options, and `create.ts` adds them: `persist` needs a disk, and
 * `thread` makes two members.
 */
import type { MakeFeature } from '../member/build-member.ts'
import { keyFilter } from './key-filter/feature.ts'
import { originWrites } from './origin-writes/feature.ts'
import { regions } from './regions/feature.ts'
import { structures } from './structures/feature.ts'
import { topics } from './topics/feature.ts'

export const FEATURES: readonly MakeFeature[] = [keyFilter, originWrites, regions, structures, topics]
