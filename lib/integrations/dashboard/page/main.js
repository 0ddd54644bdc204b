/** Connects the page with its server, and gives each sample to all parts. */
import { showActions } from './buttons.js'
import { Charts } from './charts.js'
import { Dots } from './dots.js'
import { ask, showCaches, showExample } from './key-box.js'
import { addEvent, MemberList, showCacheTable, showHotKeys, showLags, showMetrics } from './lists.js'
import { Ring } from './ring.js'
import { byId, countText, prefersStill, setText } from './format.js'

const RETRY_MS = 2_000

const ring = new Ring(byId('members-ring'))
const dots = new Dots(byId('dots'), ring)
const charts = new Charts(byId('charts'))
const memberList = new MemberList()
let shownAt = 0

function show(sample) {
  // A new connection begins with the last sample, which may be on the page already.
  if (sample.at <= shownAt) return
  shownAt = sample.at
  showMetrics(sample)
  ring.update(sample)
  setText(byId('legend'), legendOf(dots.spread(sample)))
  memberList.update(sample)
  showLags('regions', sample.regions)
  showLags('origins', sample.origins)
  charts.update(sample)
  showCacheTable(sample)
  showCaches(sample)
  void showExample(sample)
  showHotKeys(sample, ask)
}

function legendOf(readsPerDot) {
  const count = Math.round(readsPerDot)
  const dot = `A dot is ${count === 1 ? 'a read' : `${countText(count)} reads`}, and begins where the answer was. `
  return `${prefersStill.matches ? '' : dot}The cylinder is your database. Arcs are shares of the keys, and numbers are reads per second.`
}

function connect() {
  const events = new EventSource('events')
  const on = (name, listener) => events.addEventListener(name, ({ data }) => listener(JSON.parse(data)))
  on('sample', show)
  on('line', addEvent)
  on('actions', actions => showActions(actions, text => addEvent({ at: Date.now(), kind: 'failure', text })))
  events.addEventListener('open', () => {
    showConnection('live')
    // The server replays its latest events on each new connection.
    byId('events').replaceChildren()
  })
  events.addEventListener('error', () => {
    showConnection('not connected')
    // After an error status, `EventSource` does not reconnect by itself.
    if (events.readyState === EventSource.CLOSED) setTimeout(connect, RETRY_MS)
  })
}

/**
 * Exchanges an access token in the URL's fragment for the cookie, because it may be a new one. Then it removes the
 * token from the address bar.
 */
async function takeToken() {
  const token = location.hash.slice(1)
  if (token === '') return
  try {
    await fetch('', { method: 'POST', headers: { 'cachemesh-token': encodeURIComponent(token) } })
  } finally {
    location.replace(location.pathname)
  }
}

function showConnection(state) {
  setText(byId('connection'), state)
  byId('connection').classList.toggle('live', state === 'live')
}

addEventListener('hashchange', takeToken)
void takeToken()
connect()
