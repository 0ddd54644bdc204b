/** The buttons of the application. Their lines appear among the events, for all viewers. */
import { byId, element } from './format.js'

const buttons = new Map()

/** `onRefusal` gets the reason if the server does not run an action. */
export function showActions(actions, onRefusal) {
  byId('actions').hidden = actions.length === 0
  for (const { label, isRunning } of actions) {
    if (!buttons.has(label)) buttons.set(label, enter(label, onRefusal))
    // A button that is really disabled would lose the focus of the keyboard.
    buttons.get(label).setAttribute('aria-disabled', isRunning)
  }
}

function enter(label, onRefusal) {
  const button = element('button', '', label)
  button.type = 'button'
  button.addEventListener('click', () => {
    if (button.getAttribute('aria-disabled') !== 'true') void run(label, onRefusal)
  })
  byId('buttons').append(button)
  return button
}

/** Results and failures come as events, so only a refusal is shown here. */
async function run(label, onRefusal) {
  try {
    const response = await fetch(`actions?${new URLSearchParams({ run: label })}`, { method: 'POST' })
    if (response.status >= 400 && response.status < 500) onRefusal(await response.text())
  } catch {
    onRefusal(`The server has not answered, so nobody knows whether “${label}” has run.`)
  }
}
