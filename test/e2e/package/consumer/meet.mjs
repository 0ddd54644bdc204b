// One of two processes that write values and read those of the other one: node meet.mjs <folder> <own name> <other name>
import { setTimeout as sleep } from 'node:timers/promises'
import { createMesh, local } from 'cachemesh'

/** So many that each process is primary of some of them. */
const COUNT = 100
const [dir, own, other] = process.argv.slice(2)

const mesh = await createMesh({ name: 'meeting', discovery: [local({ dir })] })
await mesh.ready({ members: 2, timeout: '60s' })
const notes = mesh.cache('notes', { ttl: '1h' })
const keysOf = name => Array.from({ length: COUNT }, (_, i) => `${name} ${i}`)
const zoned = new Temporal.ZonedDateTime(1_000_000_000_123_456_789n, 'Europe/Berlin', 'gregory')
const day = zoned.toPlainDate()
const TIMES = [
  ...[zoned, zoned.toInstant(), zoned.toPlainDateTime(), zoned.toPlainTime(), Temporal.Duration.from('P1MT1.5S')],
  ...[day, day.toPlainYearMonth(), day.toPlainMonthDay()]
]
const isSame = (time, i) => time.constructor === TIMES[i].constructor && String(time) === String(TIMES[i])
const isRight = (note, i) => note?.at.getTime() === i && note.times.every(isSame)
const haveAll = async name => (await notes.getMany(keysOf(name))).every(isRight)

await notes.setMany(keysOf(own).map((key, i) => [key, { at: new Date(i), times: TIMES }]))
while (!(await haveAll(other))) await sleep(20)
console.log(`${own} has read all values of ${other}`)

// Nobody leaves before both have read.
await notes.set(`${own} is done`, true)
while (!(await notes.get(`${other} is done`))) await sleep(20)
await mesh.leave()
