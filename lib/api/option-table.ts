/**
 * Options as tables. A row describes one option: its doc comment, its type, its default, and its check.
 *
 * TypeScript derives two types from a table: the options as an application writes them, and the checked result. An
 * editor shows the doc comment of a row wherever the option is written.
 */
import { checkNames } from './validate.ts'

export interface Option<Given, Checked, Context = never> {
  /** The value if the option is missing or undefined. */
  readonly default: Given
  /** Returns the option under its internal names, or throws an error that states what was expected. */
  check(given: unknown, what: string, context: Context): Checked
}

export type OptionTable = Readonly<Record<string, Option<unknown, object>>>

/** The options as an application writes them. */
export type GivenOptions<T extends OptionTable> = {
  [Name in keyof T]?: T[Name] extends Option<infer Given, object> ? Given | undefined : never
}

/** All that the checks of a table return, in one object. */
export type CheckedOptions<T extends OptionTable> = UnionToIntersection<ReturnType<T[keyof T]['check']>>

type UnionToIntersection<U> = (U extends unknown ? (member: U) => void : never) extends (all: infer I) => void
  ? I
  : never

/** A check may use all options as they were given, and the results of the rows above its own. */
export interface CheckContext<Checked> {
  readonly options: Readonly<Record<string, unknown>>
  readonly checked: Partial<Checked>
}

/**
 * Checks all options in the order of the table. `where` says whose options they are, and `whatOf` names one of them in
 * an error. `around` is added to the context of the checks.
 */
export function checkOptions<T extends OptionTable>(
  table: T,
  options: unknown,
  where: string,
  whatOf = (name: string): string => `${name} of ${where}`,
  around: object = {}
): CheckedOptions<T> {
  checkNames(options, new Set(Object.keys(table)), where)
  const given = options as Readonly<Record<string, unknown>>
  const checked = {}
  const context = { ...around, options: given, checked } as never
  for (const [name, option] of Object.entries(table))
    Object.assign(
      checked,
      option.check(given[name] === undefined ? option.default : given[name], whatOf(name), context)
    )
  return checked as CheckedOptions<T>
}
