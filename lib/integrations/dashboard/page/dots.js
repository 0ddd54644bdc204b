/**
 * Animates reads as moving dots. A dot has the colour of its source, and moves from the place of the value to the
 * application that read it. The reads of one second are spread over the next.
 *
 * A sample counts the answers from other members, but does not record from which. Such a dot starts at a random other
 * member, weighted by its share of the keys, which is correct on average.
 */
import { colour, prefersDark, prefersStill } from './format.js'

export const MOVING_SOURCES = ['near', 'local', 'primary', 'backup', 'stale', 'load']
const DOTS_PER_SECOND = 80
const DOTS_MAX = 200
const TRAVEL_MS = 900

export class Dots {
  #canvas
  #ring
  #dots = []
  #colours = {}
  #isDrawing = false

  constructor(canvas, ring) {
    this.#canvas = canvas
    this.#ring = ring
    const readColours = () => {
      this.#colours = Object.fromEntries(MOVING_SOURCES.map(source => [source, colour(source)]))
    }
    readColours()
    prefersDark.addEventListener('change', readColours)
  }

  /** Plans the dots of the next second. Returns how many reads one dot stands for. */
  spread({ members, perSecond }) {
    const all = MOVING_SOURCES.reduce((sum, source) => sum + perSecond.reads[source], 0)
    const readsPerDot = Math.max(1, all / DOTS_PER_SECOND)
    if (prefersStill.matches || document.hidden) return readsPerDot
    const now = performance.now()
    for (const member of members) {
      for (const source of MOVING_SOURCES) {
        // The fractional part becomes a dot at random, so that rare reads are seen sometimes.
        const count = Math.floor(member.readsPerSecond[source] / readsPerDot + Math.random())
        for (let i = 0; i < count && this.#dots.length < DOTS_MAX; i++) {
          const from =
            source === 'primary' || source === 'backup' || source === 'stale' ? other(members, member) : member
          this.#dots.push({ source, from: from.id, to: member.id, beginsAt: now + Math.random() * 1_000 })
        }
      }
    }
    if (!this.#isDrawing) this.#draw()
    return readsPerDot
  }

  #draw() {
    const { clientWidth: width, clientHeight: height } = this.#canvas
    const scale = devicePixelRatio
    if (this.#canvas.width !== Math.round(width * scale) || this.#canvas.height !== Math.round(height * scale)) {
      Object.assign(this.#canvas, { width: Math.round(width * scale), height: Math.round(height * scale) })
    }
    const context = this.#canvas.getContext('2d')
    context.setTransform(scale, 0, 0, scale, 0, 0)
    context.clearRect(0, 0, width, height)
    const now = performance.now()
    const places = this.#ring.places()
    this.#dots = this.#dots.filter(({ beginsAt }) => now - beginsAt < TRAVEL_MS)
    if (places !== undefined) for (const dot of this.#dots) this.#drawDot(context, dot, places, now)
    this.#isDrawing = this.#dots.length > 0
    if (this.#isDrawing) requestAnimationFrame(() => this.#draw())
  }

  #drawDot(context, { source, from, to, beginsAt }, { origin, members }, now) {
    const asker = members.get(to)
const holder = members.get(from)
    if (now < beginsAt || asker === undefined || holder === undefined) return
    const done = (now - beginsAt) / TRAVEL_MS
    const [x, y] = pointOn(source, done, asker.circle, holder.store, origin)
    context.globalAlpha = Math.min(1, 6 * done, 6 * (1 - done))
    context.fillStyle = this.#colours[source]
    context.beginPath()
    context.arc(x, y, 3.5, 0, 2 * Math.PI)
    context.fill()
  }
}

function pointOn(source, done, circle, store, origin) {
  // A near copy is in the process itself, so the dot only goes around it.
  if (source === 'near') {
    const angle = Math.atan2(circle[1] - origin[1], circle[0] - origin[0]) + done * 2 * Math.PI
    return [circle[0] + 27 * Math.cos(angle), circle[1] + 27 * Math.sin(angle)]
  }
  const begin = source === 'load' ? origin : store
  const eased = done * done * (3 - 2 * done)
  // Paths between members are curved, so that none crosses the database.
  const bend = source === 'load' || source === 'local' ? 0 : 0.7 * Math.sin(Math.PI * done) * 0.35
  const dx = circle[0] - begin[0]
const dy = circle[1] - begin[1]
  return [begin[0] + dx * eased - dy * bend, begin[1] + dy * eased + dx * bend]
}

/** Another member, chosen by the shares of the keys. */
function other(members, member) {
  const others = members.filter(({ id }) => id !== member.id)
  let left = Math.random() * others.reduce((sum, { share }) => sum + share, 0)
  for (const one of others) {
    left -= one.share
    if (left <= 0) return one
  }
  return member
}
