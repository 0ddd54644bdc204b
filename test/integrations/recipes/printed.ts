import { readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { expect } from 'vitest'

const GUIDE = '../../../lib/docs/integrations/others.md'

/** The guide must show the code of a file in this folder, from its first exported function on. */
export function expectPrinted(file: string): void {
  const read = (path: string) => readFileSync(resolve(import.meta.dirname, path), 'utf8')
  expect(read(GUIDE)).toContain(/export (function[\s\S]*)/.exec(read(file))?.[1])
}
