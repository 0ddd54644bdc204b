/** The buttons of the dashboard. Each runs one function of the application, and never twice at the same time. */
import { isMeshError } from '../../index.ts'
import type { Journal } from './journal.ts'
import { text } from './responses.ts'

/** Returns the result as one line. `report` shows a line on the dashboard while the action runs. */
export type Action = (report: (line: string) => void) => Promise<string>

export interface ActionState {
  readonly label: string
  readonly isRunning: boolean
}

/** Maximum number of lines from one run, so that a verbose action does not push everything else off the dashboard. */
const REPORTS_MAX = 100

export class Actions {
  readonly #actions: ReadonlyMap<string, Action>
  readonly #journal: Pick<Journal, 'write'>
  readonly #onChange: (states: readonly ActionState[]) => void
  readonly #running = new Set<string>()

  constructor(
    actions: Readonly<Record<string, Action>>,
    journal: Pick<Journal, 'write'>,
    onChange: (states: readonly ActionState[]) => void
  ) {
    this.#actions = new Map(Object.entries(actions))
    this.#journal = journal
    this.#onChange = onChange
  }

  states(): readonly ActionState[] {
    return [...this.#actions.keys()].map(label => ({ label, isRunning: this.#running.has(label) }))
  }

  async run(label: string): Promise<Response> {
    const action = this.#actions.get(label)
    if (action === undefined) {
      return text(
        404,
        `There is no action '${label.slice(0, 100)}'. There are: ${[...this.#actions.keys()].join(', ')}`
      )
    }
    if (this.#running.has(label)) return text(409, `'${label}' is running already. Wait until it has completed.`)
    this.#running.add(label)
    this.#journal.write('action', label)
    this.#onChange(this.states())
    try {
      const result = String(await action(this.#reporter()))
      this.#journal.write('result', result)
      return text(200, result)
    } catch (error) {
      const why = error instanceof Error ? error.message : String(error)
      this.#journal.write('failure', `'${label}' failed: ${why}`)
      // An error of the mesh may be temporary, so it gets status 503.
      return text(isMeshError(error) ? 503 : 500, `'${label}' failed: ${why}`)
    } finally {
      this.#running.delete(label)
      this.#onChange(this.states())
    }
  }

  #reporter(): (line: string) => void {
    let reports = 0
    return line => {
      reports++
      if (reports <= REPORTS_MAX) this.#journal.write('report', String(line))
      else if (reports === REPORTS_MAX + 1) this.#journal.write('report', 'Further lines are left out.')
    }
  }
}
