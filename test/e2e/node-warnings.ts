/**
 * Fails a test if one of its processes prints a warning of Node itself, such as one about a file that nobody closes. In
 * later releases of Node, some of these warnings terminate the process. Warnings of cachemesh are normal.
 *
 * This file runs before each test file. `plainEnv` loads `warned.ts` into the processes, and that writes the warnings down.
 */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, afterEach, expect } from 'vitest'

const dir = mkdtempSync(join(tmpdir(), 'cachemesh-warnings-'))
const file = join(dir, 'warnings')
writeFileSync(file, '')
process.env.NODE_WARNINGS = file

afterEach(() => {
  const warnings = readFileSync(file, 'utf8')
  writeFileSync(file, '')
  expect(warnings, 'warnings of Node in the processes of this test').toBe('')
})

afterAll(() => rmSync(dir, { recursive: true }))
