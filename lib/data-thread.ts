/** The program of the thread that has the keys of a process (`thread: true`). Its member is one like any other. */
// It is loaded now, while the member of the application joins.
import './adapters/libp2p/transport.ts'
import { answer, tell, tellEvery } from './adapters/data-thread.ts'
import { noLog } from './base/ports/runtime.ts'
import { madeAgain, makeMember, startMember } from './create.ts'
import { MailboxWriter } from './features/thread/mailbox.ts'
import type { ThreadAnswers, ThreadMessage } from './features/thread/threaded-member.ts'
import type { LocalMember } from './member/local-member.ts'

const HEALTH_EVERY_MS = 500

let member: LocalMember

answer({
  make: async ({ settings, sources, regions, application, named, mailbox }) => {
    const remade = sources.map(madeAgain)
    const ofRegions = new Map(regions.map(([region, its]) => [region, its.map(madeAgain)]))
    // Two processes that start together look for each other before their threads listen. Both would begin alone.
    const find = () => (member.state === 'joining' ? [...application, ...named] : application)
    const ofApplication = { name: 'application', find }
    const log = { ...noLog, warn: tellLine('warn'), error: tellLine('error') }
    member = await makeMember({ ...settings, sources: [ofApplication, ...remade], regions: ofRegions, log })
    new MailboxWriter(member.modules, mailbox, () => tell({ hasMail: true } satisfies ThreadMessage))
    return member.id
  },
  join: async () => {
    await startMember(member)
    tellEvery(HEALTH_EVERY_MS, report)
    return member.health()
  },
  ready: options => member.ready(options),
  leave: time => member.leaveWithin(time)
} satisfies ThreadAnswers)

function report(): ThreadMessage {
  const { replicator, store } = member.modules
  return { health: member.health(), held: replicator.held(), storeBytes: store.bytes }
}

/** Only these fields can go to another thread in any case. */
function tellLine(
  level: 'warn' | 'error'
): (fields: { code?: string; err?: NodeJS.ErrnoException }, message: string) => void {
  return ({ err, code = err?.code ?? 'CACHEMESH_WARNING' }, message) =>
    tell({ line: { level, fields: { code, err: err?.stack }, message } } satisfies ThreadMessage)
}
