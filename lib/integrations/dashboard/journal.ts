/** The latest events of the mesh and of the buttons, in words. A page that is opened later sees them too. */
import type { Member, MemberStats, Mesh } from '../../index.ts'
import { stragglerSentences } from '../shared/stragglers.ts'

const LINES_MAX = 60
const MEMBERS_MAX = 1_000
const TEXT_UNITS_MAX = 1_000
/** Every member logs it, which would flood the journal of a large mesh. A straggler gets one line instead. */
const STRAGGLER_WARNING = 'CACHEMESH_STRAGGLER'

export type LineKind = 'mesh' | 'warning' | 'action' | 'report' | 'result' | 'failure'

export interface Line {
  readonly number: number
  /** Comparable with `Date.now()`. */
  readonly at: number
  readonly kind: LineKind
  readonly text: string
}

export class Journal {
  readonly #onLine: (line: Line) => void
  readonly #suspects = new Set<string>()
  readonly #stragglers = new Set<string>()
  /** The time of the last warning of each member. It stays when the member has departed, because it may come back. */
  readonly #warnedAt = new Map<string, number>()
  #lines: readonly Line[] = []
  #written = 0

  constructor(mesh: Pick<Mesh, 'on'>, onLine: (line: Line) => void) {
    this.#onLine = onLine
    mesh.on('join', member => this.write('mesh', `${member.name} has joined`))
    mesh.on('leave', member => this.#noteLeave(member))
    mesh.on('view', members => this.#noteStates(members))
  }

  /** The oldest line is first. */
  get lines(): readonly Line[] {
    return this.#lines
  }

  /** Writes the warnings that are new in these reports, each with the name of its process. */
  noteWarnings(members: readonly Member[], reports: readonly MemberStats[]): void {
    const fresh = members.flatMap(member => {
      const warnings = reports.find(report => report.member === member.id)?.warnings ?? []
      const lastAt = this.#warnedAt.get(member.id) ?? 0
      // Reinserting keeps the current members at the end of the map, so the cap below drops departed ones first.
      this.#warnedAt.delete(member.id)
      this.#warnedAt.set(member.id, warnings.at(-1)?.at ?? lastAt)
      return warnings
        .filter(({ at, code }) => at > lastAt && code !== STRAGGLER_WARNING)
        .map(({ at, message }) => ({ at, text: `${member.name}: ${message}` }))
    })
    for (const id of [...this.#warnedAt.keys()].slice(0, -MEMBERS_MAX)) this.#warnedAt.delete(id)
    for (const { at, text } of fresh.sort((a, b) => a.at - b.at).slice(-LINES_MAX)) this.write('warning', text, at)
  }

  write(kind: LineKind, text: string, at = Date.now()): void {
    const line = { number: ++this.#written, at, kind, text: text.slice(0, TEXT_UNITS_MAX) }
    this.#lines = [...this.#lines.slice(1 - LINES_MAX), line]
    this.#onLine(line)
  }

  #noteLeave(member: Member): void {
    this.#suspects.delete(member.id)
    this.#stragglers.delete(member.id)
    const how = member.status === 'dead' ? 'was given up, and others answer for it' : 'has departed'
    this.write('mesh', `${member.name} ${how}`)
  }

  #noteStates(members: readonly Member[]): void {
    for (const member of members) {
      this.#noteSuspicion(member)
      this.#noteStraggling(member)
    }
  }

  #noteSuspicion({ id, name, status }: Member): void {
    if (status === 'suspect' && !this.#suspects.has(id)) {
      this.#suspects.add(id)
      this.write('mesh', `${name} does not answer`)
    } else if (status === 'alive' && this.#suspects.delete(id)) this.write('mesh', `${name} answers again`)
  }

  /** A suspect does not count as a straggler, but it has not recovered either. */
  #noteStraggling({ id, name, status, straggler }: Member): void {
    if (straggler && !this.#stragglers.has(id)) {
      this.#stragglers.add(id)
      this.write('mesh', stragglerSentences(name).join(' '))
    } else if (!straggler && status === 'alive' && this.#stragglers.delete(id))
      this.write('mesh', `${name} is no longer a straggler`)
  }
}
