/** The API reference equals the code, and is complete. `npm run docs` writes its pages anew. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { ERROR_CODES } from '../../../lib/base/errors.ts'
import { apiPages, methodsOf, ROOT } from './contents.ts'
import { callableOf, overloadsOf, parametersOf } from './declarations.ts'
import { markdownOf } from './markdown.ts'

const FOLDER = join(ROOT, 'lib/docs/reference/api')
const pages = apiPages()

/** The overloads of each exported function and method. */
const functions = pages.flatMap(({ file, declarations }) =>
  [declarations.filter(callableOf), ...declarations.map(methodsOf)]
    .flatMap(overloadsOf)
    .map(overloads => ({ name: `${overloads[0].name} in ${file}`, overloads }))
)

it.each(pages)('$file is up to date', async page => {
  await expect(markdownOf(page, pages)).toMatchFileSnapshot(join(FOLDER, page.file))
})

it('has no page of an entry that was removed', () => {
  expect(readdirSync(FOLDER).sort()).toEqual(['index.md', ...pages.map(({ file }) => file)].sort())
})

it('every function and method has a description and an example', () => {
  const incomplete = functions.filter(
    ({ overloads }) =>
      overloads.some(({ doc }) => doc.description === '') || overloads.every(({ doc }) => doc.examples.length === 0)
  )
  expect(functions.length).toBeGreaterThan(100)
  expect(incomplete.map(({ name }) => name)).toEqual([])
})

it('every option and property has a description', () => {
  const rows = pages.flatMap(page => markdownOf(page, pages).split('\n'))
  expect(rows.filter(row => row.endsWith('|  |'))).toEqual([])
})

it('the comments name only parameters and error codes that exist', () => {
  const unknown = functions.flatMap(({ name, overloads }) =>
    overloads.flatMap(overload => {
      const { params, throws } = overload.doc
      const known = [...parametersOf(overload).map(({ name }) => name.replace('...', '')), ...Object.keys(ERROR_CODES)]
      const named = [...params.map(({ name }) => name), ...(throws.join().match(/ERR_MESH_\w+/g) ?? [])]
      return named.filter(word => !known.includes(word)).map(word => `${word} of ${name}`)
    })
  )
  expect(unknown).toEqual([])
})
