/** The box “Where is this key?”. The server explains the key in sentences, and this file shows them. */
import { byId, element, keyText, timeText } from './format.js'

const form = byId('key-form')
const cacheChoice = byId('key-cache')
const keyInput = byId('key-key')
const report = byId('key-report')
/** The cache for which an example key was last requested, and that key. */
let example = { cache: undefined, key: '' }

form.addEventListener('submit', event => {
  event.preventDefault()
  void explain()
})

/** Explains a key that was chosen elsewhere on the page. */
export function ask(cache, key) {
  cacheChoice.value = cache
  keyInput.value = key
  form.scrollIntoView({ block: 'nearest' })
  void explain()
}

export function showCaches(sample) {
  const caches = sample.caches.map(({ name }) => name)
  const known = [...cacheChoice.options].map(({ value }) => value)
  if (known.join('\n') === caches.join('\n')) return
  const chosen = cacheChoice.value
  cacheChoice.replaceChildren(...caches.map(name => new Option(name, name)))
  if (caches.includes(chosen)) cacheChoice.value = chosen
}

/** Fills the field with an example key of the chosen cache, unless the user has typed one. */
export async function showExample({ members }) {
  const cache = cacheChoice.value
  if (cache === '' || cache === example.cache || members.every(({ records }) => records === 0)) return
  const before = example.key
  example = { cache, key: before }
  const response = await fetch(`explain?${new URLSearchParams({ cache })}`).catch(() => undefined)
  const { example: key } = response?.ok ? await response.json() : {}
  // If the request has failed, the next sample retries it.
  if (key === undefined) example.cache = undefined
  if (!key || cache !== cacheChoice.value || keyInput.value !== before) return
  example.key = keyText(key)
  keyInput.value = example.key
}

async function explain() {
  const query = new URLSearchParams({ cache: cacheChoice.value, key: keyInput.value })
  try {
    const response = await fetch(`explain?${query}`)
    if (!response.ok) throw new Error(await response.text())
    const { answer, details, events } = await response.json()
    const lines = events.map(({ at, text }) => element('li', '', `${timeText(at)}  ${text}`)).reverse()
    report.replaceChildren(
      element('p', '', answer),
      ...details.map(text => element('p', '', text)),
      ...(lines.length === 0 ? [] : [element('ol', '', ...lines)])
    )
  } catch (error) {
    report.replaceChildren(element('p', 'doubt', error.message))
  }
}
