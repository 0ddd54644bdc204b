/** The buttons of the dashboard on the website. Each does something to the shop, and tells what came of it. */
import { rareProduct } from '../../demo/catalogue.ts'

const READERS = 1_000

/** The labels are those of `npx cachemesh demo`, where it has such a button. */
export function actionsFor(shop) {
  return {
    '1,000 readers want one missing key': () => wantMissingKey(shop),
    'Kill a process': report => whole(shop, () => kill(shop, report)),
    'Start it again': () => whole(shop, () => startAgain(shop)),
    'Split the network': report => whole(shop, () => split(shop, report)),
    'Heal it': () => heal(shop)
  }
}

/** Runs an action that needs a whole network. */
async function whole(shop, action) {
  return shop.isSplit ? 'The network is split. Heal it first.' : action()
}

async function wantMissingKey(shop) {
  const { running } = shop
  const id = rareProduct()
  await shop.productsOf(running[0]).delete(id)
  const callsBefore = shop.callsFor(id)
  const readers = Array.from({ length: READERS }, (_, i) => shop.productsOf(running[i % running.length]).get(id))
  await Promise.all(readers)
  const calls = shop.callsFor(id) - callsBefore
  return `1,000 readers in ${running.length} processes, ${calls} database ${calls === 1 ? 'call' : 'calls'}.`
}

async function kill(shop, report) {
  const { running } = shop
  if (running.length === 1) return 'Only one process is left. Start the others again first.'
  const victim = running[Math.floor(Math.random() * running.length)]
  shop.kill(victim)
  report(`member-${victim} was killed, without a chance to say goodbye.`)
  const after = await shop.until('the others notice it', () => !shop.isMember(victim))
  return `The others noticed it after ${after}. They have copies of its values, and share its keys.`
}

async function startAgain(shop) {
  const { killed } = shop
  if (killed.length === 0) return 'All processes are running. Kill one first.'
  for (const index of killed) shop.start(index)
  const after = await shop.until('it is a member', () => killed.every(index => shop.isMember(index)))
  return `${killed.map(index => `member-${index}`).join(', ')} joined after ${after}, and got values from the others.`
}

async function split(shop, report) {
  const { running } = shop
  if (running.length === 1) return 'Only one process is left. Start the others again first.'
  const far = running.slice(Math.ceil(running.length / 2))
  shop.cutOff(far)
  report(`${far.map(index => `member-${index}`).join(' and ')} cannot reach the others any more.`)
  const after = await shop.until('this side goes on alone', () => !far.some(index => shop.isMember(index)))
  return `After ${after}, each side went on alone. This dashboard shows one side.`
}

async function heal(shop) {
  if (!shop.isSplit) return 'The network is whole. Split it first.'
  shop.heal()
  const after = await shop.until('all are one mesh', () => shop.running.every(index => shop.isMember(index)))
  return `The network is whole, and all processes are one mesh after ${after}.`
}
