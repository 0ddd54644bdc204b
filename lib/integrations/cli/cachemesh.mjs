#!/usr/bin/env node
/**
 * The `cachemesh` executable that npm links. The program itself is `main.ts`, which can run only after a build. npm
 * does not link a missing file, so this launcher is plain JavaScript. In a clone, it builds the project if necessary.
 */
import { existsSync } from 'node:fs'

const build = new URL('../../../.build/fresh.mjs', import.meta.url)
if (existsSync(build)) await import(build)
await import('../../../dist/commonjs/cli.js')
