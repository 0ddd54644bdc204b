/** The events of `npm run bench -- scale`, with as many members as a test can afford. */
import { expect, it } from 'vitest'
import { EVENTS, type EventName, LargeMesh } from '../../support/large-mesh.ts'

const MEMBERS = 18

/** Newcomers that took their weight one after the other would need five times as long. */
const VIRTUAL_MS_MAX: Partial<Record<EventName, number>> = { start: 3_000, 'zone back': 3_000, deploy: 12_000 }
const TABLES_MAX: Partial<Record<EventName, number>> = { crash: 2, rest: 0, join: 2, 'zone back': 20 }

it('callers notice nothing of crashes, joins, a lost zone and a deploy, and members do little for them', {
  tags: ['long']
}, async () => {
  const mesh = new LargeMesh(MEMBERS, 1)
  for (const event of EVENTS) {
    await mesh.approach(event)
    const before = mesh.work
    await mesh.play(event)
    const { virtualMs, tables } = mesh.work
    expect(virtualMs - before.virtualMs, event).toBeLessThan(VIRTUAL_MS_MAX[event] ?? 12_000)
    expect((tables - before.tables) / MEMBERS, event).toBeLessThanOrEqual(TABLES_MAX[event] ?? 100)
    expect(await mesh.harm(), event).toEqual({ failedReads: [], originCalls: [] })
  }
})
