/**
 * The bytes of each wire version are recorded, and this release must read and write the same ones. If a test fails here,
 * members of the last release would not understand this one. CONTRIBUTING.md says how to change a layout.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { WIRE_VERSION, WIRE_VERSION_MIN } from '../../../lib/cluster/rpc/frame.ts'
import { type Exhibit, exhibits, places, rewritten } from './exhibits.ts'

interface Recorded {
  readonly places: readonly string[]
  readonly exhibits: readonly Exhibit[]
}

const VERSIONS = Array.from({ length: WIRE_VERSION - WIRE_VERSION_MIN + 1 }, (_, i) => WIRE_VERSION_MIN + i)

function recorded(version: number): Recorded {
  const file = new URL(`wire-${version}.json`, import.meta.url)
  if (process.env.RECORD === String(version) && !existsSync(file))
    writeFileSync(file, `${JSON.stringify({ places: places(), exhibits: exhibits(version) }, undefined, 1)}\n`)
  return JSON.parse(readFileSync(file, 'utf8'))
}

describe.each(VERSIONS)('wire version %i', version => {
  const { places: placesThen, exhibits: those } = recorded(version)

  it.each(those)('$name has the same bytes and the same meaning', exhibit => {
    expect(rewritten(exhibit, version)).toEqual(exhibit)
  })

  it('places keys at the same members', () => {
    expect(places()).toEqual(placesThen)
  })
})

it('all layouts of this release are recorded', () => {
  expect(recorded(WIRE_VERSION).exhibits.map(({ name }) => name)).toEqual(
    exhibits(WIRE_VERSION).map(({ name }) => name)
  )
})
