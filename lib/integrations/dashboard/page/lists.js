/** The parts of the dashboard that are words and numbers: sources, members, caches, events, hot keys. */
import { isPrompt, sortOut } from './crowd.js'
import { bytesText, byId, countText, durationText, element, keyText, percentText, rateText, setText, shareText, timeText } from './format.js'

const EVENTS_MAX = 60
/** The share of reads inside the process covers this many samples, which come once a second. */
const RECENT_SAMPLES = 10
const STRAGGLER_TEXT = 'Its event loop is repeatedly blocked, so its keys are read from their backups.'

const SOURCES = {
  near: 'its own copy',
  local: 'its own keys',
  primary: 'another member',
  backup: 'a backup instead',
  stale: 'an old value',
  load: 'the database',
  miss: 'nowhere',
  failed: 'no answer'
}

const rates = new Map()
let recentReads = []

for (const [source, meaning] of Object.entries(SOURCES)) {
  const swatch = element('span', `swatch ${source === 'miss' || source === 'failed' ? 'none' : source}`)
  const rate = element('td', 'number', '0')
  const name = element('th', '', swatch, source)
  name.scope = 'row'
  byId('sources').append(element('tr', '', name, element('td', 'quiet', meaning), rate))
  rates.set(source, rate)
}

export function showMetrics({ mesh, members, notices, total, perSecond }) {
  setText(byId('title'), titleOf(mesh, members))
  setText(byId('notices'), notices.join('\n'))
  const { originCallsSaved, originCalls, originCallsFailed } = total
  setText(byId('saved'), countText(originCallsSaved))
  const calls = originCalls === 1 ? 'once' : `${countText(originCalls)} times`
  const reads = countText(originCallsSaved + originCalls)
  const failed = originCallsFailed === 0 ? '' : ` ${countText(originCallsFailed)} of these calls failed.`
  const why = `The members have answered ${reads} reads of caches with a loader. They called the database ${calls}.`
  setText(byId('saved-why'), why + failed)
  recentReads = [...recentReads, perSecond.reads].slice(-RECENT_SAMPLES)
  setText(byId('in-process'), inProcessText(recentReads))
  for (const [source, cell] of rates) setText(cell, rateText(perSecond.reads[source]))
}

/** Counts every member that the ring draws, also one that only reads or only serves this dashboard. */
function titleOf(mesh, members) {
  const title = `The mesh “${mesh}” has ${members.length === 1 ? '1 member' : `${members.length} members`}`
  const keyless = members.filter(({ weight }) => weight === 0).length
  return keyless === 0 ? title : `${title}: ${members.length - keyless} with keys, ${keyless} without`
}

/** Rounds down, so that 100 % means every read. */
function inProcessText(samples) {
  const sum = rates => rates.reduce((total, rate) => total + rate, 0)
  const all = sum(samples.flatMap(reads => Object.values(reads)))
  const inProcess = sum(samples.map(({ near, local }) => near + local))
  return all === 0 ? '–' : `${Math.floor(100 * (inProcess / all))} %`
}

/** Rows are kept, so that a selection or the place of a screen reader is not lost each second. */
export class MemberList {
  #rows = new Map()

  update({ members }) {
    const { single, groups } = sortOut(members)
    const lines = [...single.map(memberLine), ...groups.map(hostLine)]
    const ids = new Set(lines.map(({ id }) => id))
    for (const [id, { row }] of this.#rows) {
      if (ids.has(id)) continue
      row.remove()
      this.#rows.delete(id)
    }
    const list = byId('members')
    for (const [place, line] of lines.entries()) {
      if (!this.#rows.has(line.id)) this.#rows.set(line.id, newRow())
      const { row, ...texts } = this.#rows.get(line.id)
      for (const [part, node] of Object.entries(texts)) setText(node, line[part])
      texts.verdict.className = line.verdict === 'yes' ? 'good' : 'doubt'
      // In a small mesh, rows keep their positions. In a large one, they are reordered so that outliers come first.
      if (!row.isConnected || (groups.length > 0 && list.children[place] !== row))
        list.insertBefore(row, groups.length > 0 ? (list.children[place] ?? null) : null)
    }
  }
}

function newRow() {
  const name = element('span')
const verdict = element('span')
const details = element('p', 'quiet')
const files = element('p', 'quiet')
  return { row: element('li', '', element('div', 'row', name, verdict), details, files), name, verdict, details, files }
}

function memberLine({ member, why }) {
  const { ok, reasons } = member.safeToStop
  const holds = holdsText([member]) + refillText(member)
  const remark = member.isStraggler ? STRAGGLER_TEXT : why
  const summary = remark === undefined ? holds : `${holds}. ${remark}`
  return {
    id: member.id,
    name: member.isSelf ? `${member.name} (this one)` : member.name,
    verdict: verdictOf(member),
    details: ok ? summary : reasons.join(' '),
    files: filesText(member)
  }
}

function verdictOf(member) {
  if (member.status === 'leaving') return 'is leaving'
  if (member.isStraggler) return 'is a straggler'
  if (!isPrompt(member)) return 'does not answer'
  return member.safeToStop.ok ? 'yes' : 'not now'
}

/** Any one of these members is safe to stop. That does not mean that all of them can stop at once. */
function hostLine({ host, members }) {
  const name = members.length === 1 ? members[0].name : `${host}: any one of ${members.length}`
  return { id: `host ${host}`, name, verdict: 'yes', details: holdsText(members), files: '' }
}

function holdsText(members) {
  const sum = name => members.reduce((total, member) => total + member[name], 0)
  return `${shareText(sum('share'))} of the keys, ${countText(sum('records'))} values, ${bytesText(sum('memoryBytes'))}`
}

function refillText({ refilling }) {
  return refilling > 0 ? `, ${countText(refilling)} near copies to fetch` : ''
}

/** Empty without the option `persist`. Files always lag a little, so the lag is shown in whole seconds. */
function filesText({ diskBytes, diskLagMs }) {
  if (!diskBytes) return ''
  const lag = diskLagMs < 1_000 ? 'less than 1' : countText(diskLagMs / 1_000)
  return `${bytesText(diskBytes)} on the disk, ${lag} s behind`
}

/** Shows how far others are behind, or nothing if there are none. Some lag is normal, so only seconds are shown. */
export function showLags(id, lags) {
  byId(id).hidden = lags.length === 0
  const rows = lags.map(({ name, lagMs }) => {
    const isInSync = lagMs < 1_000
    const verdict = element('span', isInSync ? 'good' : 'doubt', isInSync ? 'up to date' : `${countText(lagMs / 1_000)} s behind`)
    return element('li', '', element('div', 'row', element('span', '', name), verdict))
  })
  byId(`${id}-list`).replaceChildren(...rows)
}

/** Rows are kept while the caches stay the same, so that a selection is not lost each second. */
export function showCacheTable({ caches }) {
  const body = byId('caches-rows')
  const lines = caches.map(cacheLine)
  if (body.rows.length !== lines.length) body.replaceChildren(...lines.map(newCacheRow))
  for (const [row, line] of lines.entries()) for (const [cell, text] of line.entries()) setText(body.rows[row].cells[cell], text)
  for (const [row, { mode, mismatches }] of caches.entries()) {
    const [, modeCell, , mismatchCell] = body.rows[row].cells
    modeCell.classList.toggle('doubt', mode !== 'on')
    mismatchCell.classList.toggle('doubt', mismatches > 0)
  }
}

function cacheLine({ name, mode, hitRatio, mismatches, bytes, valuesWithoutBackup, savedTimeMs, loadTimeMs, reloadTimeMs }) {
  const times = [savedTimeMs, loadTimeMs, reloadTimeMs]
  const hasLoaded = times.some(ms => ms > 0)
  const ratio = hitRatio === null ? '–' : percentText(hitRatio)
  const wrong = mismatches === null ? '–' : countText(mismatches)
  const durations = times.map(ms => (hasLoaded ? durationText(ms) : '–'))
  return [name, mode, ratio, wrong, bytesText(bytes), countText(valuesWithoutBackup), ...durations]
}

function newCacheRow([, ...numbers]) {
  const name = element('th')
  name.scope = 'row'
  return element('tr', '', name, ...numbers.map(() => element('td', 'number')))
}

/** The newest event is first. A long warning shows its beginning, and the rest after a click. */
export function addEvent({ at, kind, text }) {
  const list = byId('events')
  const line = element('li', kind, element('span', 'quiet', timeText(at)), element('span', '', text))
  line.addEventListener('click', () => line.classList.add('open'))
  list.prepend(line)
  while (list.children.length > EVENTS_MAX) list.lastElementChild.remove()
}

export function showHotKeys({ hotKeys }, onAsk) {
  const table = byId('hot')
  // A button must not vanish under a pointer or the keyboard.
  if (table.matches(':hover, :focus-within')) return
  if (hotKeys.length === 0) {
    table.replaceChildren(element('tr', '', element('td', 'quiet', 'No key is read often by other members.')))
    return
  }
  const rows = hotKeys.map(({ cache, key, perSecond, member }) => {
    const button = element('button', 'link', keyText(key))
    button.addEventListener('click', () => onAsk(cache, keyText(key)))
    const name = element('th', '', button)
    name.scope = 'row'
    const place = element('td', 'quiet', `${cache}, at ${member}`)
    return element('tr', '', name, place, element('td', 'number', `${rateText(perSecond)} per second`))
  })
  table.replaceChildren(...rows)
}
