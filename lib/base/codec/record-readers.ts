/**
 * Builds the objects of decoded records (`shapes.ts`). A shape that is read repeatedly gets a generated function, because
 * V8 adds properties much faster if their names are in the code.
 */
import type { Shape } from './shapes.ts'

/** Reads the fields of one record, and returns them as a plain object. */
export type RecordReader = () => object

type ReadField = () => unknown

/** A reader is compiled at this use. For a shape that occurs less often, compiling costs more than it saves. */
const COMPILED_AT_USE = 4

/** Becomes false at the first refusal, as under `node --disallow-code-generation-from-strings`. */
let mayGenerateCode = true

/** The readers of these shapes, by record id. Each begins as a loop, and replaces itself in the list once it is compiled. */
export function recordReaders(shapes: readonly Shape[], readField: ReadField): readonly RecordReader[] {
  const readers: RecordReader[] = shapes.map((shape, id) => {
    let uses = 0
    return function readByLoop(): object {
      if (mayGenerateCode && ++uses === COMPILED_AT_USE) readers[id] = compile(shape, readField) ?? readByLoop
      const record = {}
      for (const name of shape) addField(record, name, readField())
      return record
    }
  })
  return readers
}

/**
 * Adds an own property to a plain object. An assignment is faster, but not safe for an inherited name: it would call a
 * setter of `Object.prototype`, and would throw for `toString` if the application has frozen that prototype.
 */
export function addField(object: Record<string, unknown>, name: string, value: unknown): void {
  if (isInherited(name))
    Object.defineProperty(object, name, { value, writable: true, enumerable: true, configurable: true })
  else object[name] = value
}

function isInherited(name: string): boolean {
  return Object.hasOwn(Object.prototype, name)
}

function compile(shape: Shape, readField: ReadField): RecordReader | undefined {
  try {
    return new Function('readField', 'addField', readerSource(shape))(readField, addField)
  } catch (error) {
    if (!(error instanceof EvalError)) throw error
    mayGenerateCode = false
    return undefined
  }
}

/**
 * The reader calls a constructor, because V8 may *pretenure* an object literal: if a collection finds the first few hundred
 * objects of a literal alive, all later ones are allocated in the old generation. Reads then take three times as long until
 * the process ends. V8 keeps no such statistics for a constructor. Its prototype makes the objects plain all the same.
 *
 * `Row.widest` has only nulls, so that each field takes any value. Otherwise the first fraction in a field of integers would
 * deprecate the hidden class, and V8 would migrate each later object at its first use. The class lives as long as that
 * object does.
 */
function readerSource(shape: Shape): string {
  return `'use strict'
    function Row(${shape.map((_, i) => `field${i}`).join()}) {
      ${shape.map((name, i) => assignmentSource(name, `field${i}`)).join(';')}
    }
    Row.prototype = Object.prototype
    Row.widest = new Row(${shape.map(() => 'null').join()})
    return () => new Row(${shape.map(() => 'readField()').join()})`
}

/** The name comes from a peer. It is quoted here, although `parseShapes` admits no character that needs an escape. */
function assignmentSource(name: string, variable: string): string {
  const quoted = JSON.stringify(name)
  return isInherited(name) ? `addField(this, ${quoted}, ${variable})` : `this[${quoted}] = ${variable}`
}
