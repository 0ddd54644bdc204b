/**
 * The members as a ring around their database. An arc is a member's share of the keys, and the circle in front of it is
 * the application in that process, with its reads per second.
 *
 * The ring turns slowly to a new state, so that people see what has changed. A member that has departed keeps its place
 * for a moment. In a large mesh, the members of a host stand together, and the ring names the hosts.
 */
import { byHost, NAMED_MAX, readsOf } from './crowd.js'
import { countText, prefersStill, shortText } from './format.js'

const TURN = 2 * Math.PI
const TURN_MS = 700
const NEW_MS = 6_000
const DEPARTED_MS = 8_000
/** Members with less than this part of the mean share still get space for their names. */
const SMALL_PART = 0.25
const SMALL_SLOT = 0.42
/** In a narrow ring, a name takes a larger part of the circle. */
const NARROW_SLOT = 0.9
/** With more members, a narrow ring has no space for a second line. */
const NARROW_NOTES_MAX = 9
const GAP = 0.1
/** Among many members, a gap takes at most this part of a slot. */
const GAP_PART = 0.3
/** With more members, there is no space for their names. */
const NAMES_MAX = 20
const CIRCLE = 22
/** Below this radius, there is space for short words only. */
const NARROW = 130
/** The width of a digit in a wide font. */
const LETTER = 9

export class Ring {
  #svg
  #origin
  /** By id, in the order in which they have come. */
  #members = new Map()
  /** The members of each host, in a large mesh. */
  #hosts = new Map()
  #size = { width: 0, height: 0 }
  #movingUntil = 0
  #isDrawing = false
  #originRate = 0

  constructor(svg) {
    this.#svg = svg
    this.#origin = make('g', 'database')
    // A cylinder, as databases are drawn everywhere.
    const cylinder = make('path', 'origin')
    cylinder.setAttribute('d', 'M-18-12v24c0 8 36 8 36 0v-24c0 8-36 8-36 0c0-8 36-8 36 0')
    this.#origin.append(cylinder, make('text', 'rate'), make('text', 'rate note'))
    svg.append(this.#origin)
    new ResizeObserver(([{ contentRect }]) => {
      this.#size = contentRect
      this.#draw()
    }).observe(svg)
  }

  update({ members, perSecond }) {
    const now = performance.now()
    const isFirst = this.#members.size === 0
    for (const member of members) {
      const known = this.#members.get(member.id)
      if (known) known.facts = member
      else this.#members.set(member.id, this.#enter(member, isFirst ? -NEW_MS : now))
    }
    const present = new Set(members.map(({ id }) => id))
    for (const [id, member] of this.#members) {
      if (present.has(id)) member.departedAt = undefined
      else member.departedAt ??= now
      if (member.departedAt !== undefined && now - member.departedAt > DEPARTED_MS) {
        member.group.remove()
        this.#members.delete(id)
      }
    }
    this.#originRate = perSecond.originCalls
    const all = [...this.#members.values()]
    const isNarrow = this.#measure().radius < NARROW
    this.#hosts = all.length > (isNarrow ? NAMED_MAX : NAMES_MAX) ? byHost(all, ({ facts }) => facts) : new Map()
    this.#svg.classList.toggle('crowded', this.#hosts.size > 0)
    this.#moveTo(slotsOf(this.#hosts.size > 0 ? [...this.#hosts.values()].flat() : all, isNarrow), isFirst)
  }

  /** The places that dots move between. Undefined while the ring has no size. */
  places() {
    const { x, y, radius, circleAt } = this.#measure()
    if (x === 0) return undefined
    const places = new Map()
    for (const [id, { middle, departedAt }] of this.#members) {
      if (departedAt !== undefined) continue
      const cos = Math.cos(middle)
const sin = Math.sin(middle)
      places.set(id, { circle: [x + circleAt * cos, y + circleAt * sin], store: [x + radius * cos, y + radius * sin] })
    }
    return { origin: [x, y], members: places }
  }

  #enter(facts, joinedAt) {
    const group = make('g', 'member')
    const shapes = {
      arc: make('path', 'arc'),
      node: make('circle', 'node'),
      rate: make('text', 'rate'),
      name: make('text', 'name'),
      note: make('text', 'note')
    }
    group.append(...Object.values(shapes))
    this.#svg.append(group)
    return { facts, joinedAt, group, middle: undefined, span: 0, ...shapes }
  }

  #moveTo(slots, isFirst) {
    for (const { member, middle, span } of slots) {
      member.middle ??= middle
      if (isFirst || prefersStill.matches) Object.assign(member, { middle, span })
      member.from = { middle: member.middle, span: member.span }
      member.to = { middle, span }
    }
    const isMoving = [...this.#members.values()].some(
      ({ from, to }) => from.middle !== to.middle || from.span !== to.span
    )
    this.#movingUntil = isMoving ? performance.now() + TURN_MS : 0
    if (!this.#isDrawing) this.#step()
  }

  #step() {
    const left = Math.max(0, (this.#movingUntil - performance.now()) / TURN_MS)
    const done = 1 - left ** 3
    for (const member of this.#members.values()) {
      member.middle = member.from.middle + (member.to.middle - member.from.middle) * done
      member.span = member.from.span + (member.to.span - member.from.span) * done
    }
    this.#draw()
    this.#isDrawing = left > 0
    if (this.#isDrawing) requestAnimationFrame(() => this.#step())
  }

  #measure() {
    const { width, height } = this.#size
    // Beside the ring there must be space for the names, and above and below it for two lines.
    const radius = Math.max(70, Math.min(height / 2 - 54, width / 2 - (width < 480 ? 92 : 128)))
    const circleAt = radius - CIRCLE - (radius < NARROW ? 12 : 32)
    // Many members get small circles, without a number.
    const circle = Math.max(1.5, Math.min(CIRCLE, (circleAt * TURN) / this.#members.size / 2 - 2))
    return { x: width / 2, y: height / 2, radius, circleAt, circle }
  }

  #draw() {
    const places = this.#measure()
    const { x, y, radius } = places
    if (x === 0) return
    this.#origin.setAttribute('transform', `translate(${x} ${y})`)
    const [, name, rate] = this.#origin.children
    place(name, '', 0, 30)
    place(rate, '', 0, 50)
    name.textContent = radius < NARROW ? '' : 'database'
    rate.textContent = radius < NARROW ? '' : `${shortText(this.#originRate)} calls/s`
    const labels = this.#labels(radius < NARROW)
    for (const member of this.#members.values()) this.#drawMember(member, places, labels.get(member))
  }

  /** The words beside the ring, by member. The name of a host stands beside the member in its middle. */
  #labels(isNarrow) {
    const lines = this.#members.size <= (isNarrow ? NARROW_NOTES_MAX : NAMED_MAX) ? 2 : 1
    if (this.#hosts.size === 0) return new Map([...this.#members.values()].map(one => [one, { lines }]))
    if (this.#hosts.size > NAMED_MAX) return new Map()
    return new Map([...this.#hosts].map(([host, all]) => [all[all.length >> 1], { lines: 2, host, count: all.length }]))
  }

  #drawMember({ facts, middle, span, joinedAt, departedAt, ...shapes }, { x, y, radius, circleAt, circle }, label) {
    const cos = Math.cos(middle)
const sin = Math.sin(middle)
    shapes.arc.setAttribute('d', arcPath(x, y, radius, middle - span / 2, middle + span / 2))
    place(shapes.node, 'c', x + circleAt * cos, y + circleAt * sin)
    shapes.node.setAttribute('r', circle)
    place(shapes.rate, '', x + circleAt * cos, y + circleAt * sin)
    shapes.rate.textContent = departedAt === undefined && circle > 16 ? shortText(readsOf(facts)) : ''

    const state = stateOf(facts, joinedAt, departedAt)
    shapes.group.setAttribute('class', `member ${state}`)
    const anchor = anchorOf(cos)
    const textX = x + (radius + 18) * cos
const textY = y + (radius + 28) * sin
    const letters = Math.floor((anchor === 'middle' ? x : x - Math.abs(textX - x)) / LETTER)
    const { lines = 0, host, count } = label ?? {}
    const texts =
      host === undefined
        ? [fitted(facts.name, letters), noteOf(facts, state, letters)]
        : [cut(host, letters), count === 1 ? '1 process' : `${count} processes`]
    for (const [i, text] of [shapes.name, shapes.note].entries()) {
      text.textContent = i < lines ? texts[i] : ''
      text.setAttribute('text-anchor', anchor)
      place(text, '', textX, textY + (lines === 2 ? i * 20 - 10 : 0))
    }
  }
}

/** Each member gets a part of the circle by its share of the keys. The first one is at the top. */
function slotsOf(members, isNarrow) {
  const sharesOf = members.map(({ facts, departedAt }) => (departedAt === undefined ? facts.share : 0))
  const isSmall = share => share * members.length < SMALL_PART
  const bigShare = sharesOf.filter(share => !isSmall(share)).reduce((sum, share) => sum + share, 0)
  const nameSlot = isNarrow ? NARROW_SLOT : SMALL_SLOT
  const smallSlot = Math.min(bigShare === 0 ? TURN : nameSlot, TURN / members.length)
  const free = TURN - smallSlot * sharesOf.filter(isSmall).length
  const sizes = sharesOf.map(share => (isSmall(share) ? smallSlot : (free * share) / bigShare))
  let begin = -TURN / 4 - (sizes[0] ?? 0) / 2
  return members.map((member, i) => {
    const middle = begin + sizes[i] / 2
    begin += sizes[i]
    const gap = Math.min(GAP, sizes[i] * GAP_PART)
    const span = isSmall(sharesOf[i]) ? sharesOf[i] * free : Math.min(sizes[i], TURN - 0.001) - gap
    return { member, middle, span: Math.max(0, span) }
  })
}

function anchorOf(cos) {
  if (cos > 0.25) return 'start'
  return cos < -0.25 ? 'end' : 'middle'
}

function stateOf({ status, isSilent, isStraggler, hasQuorum }, joinedAt, departedAt) {
  if (departedAt !== undefined) return 'departed'
  if (status !== 'alive') return status
  if (isStraggler) return 'straggler'
  if (isSilent) return 'suspect'
  if (!hasQuorum) return 'no-quorum'
  return performance.now() - joinedAt < NEW_MS ? 'new' : ''
}

function noteOf({ share, arriving, refilling, isSelf, weight }, state, letters) {
  const percent = `${countText(share * 100)} %`
  const notes = [
    [state === 'departed', 'has departed', 'departed'],
    [state === 'suspect', 'does not answer', 'silent'],
    [state === 'straggler', 'is a straggler', 'straggler'],
    [state === 'no-quorum', 'has no quorum', 'no quorum'],
    [state === 'leaving', 'is leaving', 'leaving'],
    [arriving > 0, 'gets more keys', 'filling'],
    [refilling > 0, 'is warming up', 'warming'],
    [state === 'new', 'has joined', 'new'],
    [isSelf && weight === 0, 'this dashboard', 'dashboard'],
    [share === 0, 'has no keys', 'no keys'],
    [true, `${percent} of keys`, percent]
  ]
  const [, long, brief] = notes.find(([applies]) => applies)
  return long.length <= letters ? long : brief
}

/** Shortens a name from the left. Its end identifies the member: the suffix of a machine or pod, and the process id. */
function fitted(name, letters) {
  const kept = Math.max(letters - 1, name.length - name.lastIndexOf('['))
  return name.length <= kept + 1 ? name : `…${name.slice(-kept)}`
}

function cut(text, letters) {
  return text.length <= letters ? text : `${text.slice(0, Math.max(0, letters - 1))}…`
}

function arcPath(x, y, radius, from, to) {
  if (to - from < 0.001) return ''
  const at = angle => `${x + radius * Math.cos(angle)} ${y + radius * Math.sin(angle)}`
  return `M${at(from)}A${radius} ${radius} 0 ${to - from > Math.PI ? 1 : 0} 1 ${at(to)}`
}

function place(shape, prefix, x, y) {
  shape.setAttribute(`${prefix}x`, x)
  shape.setAttribute(`${prefix}y`, y)
}

function make(tag, className) {
  const shape = document.createElementNS('http://www.w3.org/2000/svg', tag)
  shape.setAttribute('class', className)
  return shape
}
