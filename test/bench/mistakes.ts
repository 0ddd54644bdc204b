/**
 * Processes that cannot form one mesh because their options do not fit. Each member that can notice the mistake must
 * warn, with an address and the reason.
 */
import { join } from 'node:path'
import type { Plan } from '../e2e/member.ts'
import { addressOf, freePorts, type MemberProcess, Processes, until } from '../e2e/processes.ts'

const SECRET = 'b25lIHNlY3JldCBvZiB0aGVzZSBtaXN0YWtlcywgbm90IHJhbmRvbQ=='
const OTHER_SECRET = 'dHdvIHNlY3JldCBvZiB0aGVzZSBtaXN0YWtlcywgbm90IHJhbmRvbQ=='

/** `plan` has the options of the member that dials, and `reason` must match the warning of both members. */
const MISTAKES = [
  { what: 'another secret', plan: { name: 'shop', secret: OTHER_SECRET }, reason: /secret/ },
  { what: 'no secret', plan: { name: 'shop' }, reason: /secret/ },
  { what: 'another name', plan: { name: 'store', secret: SECRET }, reason: /name/ }
] as const satisfies { what: string; plan: Plan; reason: RegExp }[]

export interface ExpectedWarning {
  readonly what: string
  /** Undefined if there was no matching warning. `heard` has all warnings. */
  readonly afterMs: number | undefined
  readonly heard: readonly string[]
}

/** Tries all mistakes at once. */
export async function mistakesTold(): Promise<readonly ExpectedWarning[]> {
  const processes = new Processes()
  const start = (name: string, plan: Plan) => processes.member({ ...plan, localDir: join(processes.dir, name) })
  try {
    const unusedAddress = `127.0.0.1:${await freePorts(1)}`
    const alone = start('alone', { name: 'shop', seeds: [unusedAddress] }).then(member =>
      waitForWarning(member, 'nobody at the seed', unusedAddress, /./)
    )
    const pairs = MISTAKES.map(async ({ what, plan, reason }) => {
      const dialled = await start(`${what}, dialled`, { name: 'shop', secret: SECRET })
      const seed = await addressOf(dialled)
      const dialer = await start(`${what}, dialer`, { ...plan, seeds: [seed] })
      return Promise.all([
        waitForWarning(dialer, `${what}, warning of the member that dials`, seed, reason),
        waitForWarning(dialled, `${what}, warning of the member that is dialled`, '127.0.0.1', reason)
      ])
    })
    return (await Promise.all([alone, ...pairs])).flat()
  } finally {
    await processes.end()
  }
}

async function waitForWarning(
  member: MemberProcess,
  what: string,
  address: string,
  reason: RegExp
): Promise<ExpectedWarning> {
  let heard: readonly string[] = []
  const isWarned = async (): Promise<boolean> => {
    heard = await member.ask('warnings')
    return heard.some(warning => warning.includes(address) && reason.test(warning))
  }
  const afterMs = await until(what, isWarned).catch(() => undefined)
  return { what, afterMs, heard }
}
