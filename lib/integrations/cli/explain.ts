/** `explain`: requests the state of a key from its primary, and prints it in plain sentences. */
import { timeText } from '../shared/amounts.ts'
import { keyReportOf } from '../shared/key-report.ts'
import { parseKey } from './arguments.ts'
import { type Call, textLines } from './call.ts'
import { withMesh } from './connect.ts'
import { keyText } from './format.ts'
import { cacheOf } from './reports.ts'

export function explain(call: Call, cacheName: string, keyArgument: string): Promise<void> {
  const key = parseKey(keyArgument)
  return withMesh(call, async mesh => {
    const cache = await cacheOf(mesh, cacheName, call)
    const explanation = await cache.explain(key, { timeout: call.timeoutMs })
    const names = new Map(mesh.members.map(({ id, name }) => [id, name]))
    const nowMs = Date.now()
    const { answer, details, events } = keyReportOf(explanation, names, nowMs)
    const lastEvents = events.map(({ at, text }) => `  ${timeText(nowMs - at)} ago: ${text}`)
    const heading = events.length === 0 ? [] : ['', 'Its last events:']
    const texts = [`${cacheName}: ${keyText(key)}`, '', answer, ...details, ...heading, ...lastEvents]
    call.show({ lines: textLines(texts), json: explanation })
  })
}
