/** Decides who may see the dashboard and press its buttons, if the application has a rule of its own (`authorize`). */
import { text } from './responses.ts'
import type { Visitor } from './visit.ts'

export type Authorize = (request: Visitor) => boolean | Promise<boolean>

const AUTHORIZE_MS_MAX = 10_000

/** Returns undefined if the visitor may see the dashboard. */
export async function refusalOf(visitor: Visitor, authorize: Authorize): Promise<Response | undefined> {
  if (await inTime(authorize(visitor))) return undefined
  // This header makes a browser prompt for a name and a password.
  return text(401, 'You may not see this dashboard.', {
    'www-authenticate': 'Basic realm="cachemesh", charset="UTF-8"'
  })
}

/** True if the dashboard's own page has sent the request. This protects the buttons from cross-site request forgery. */
export function isSameOrigin({ headers }: Pick<Visitor, 'headers'>): boolean {
  if (headers['sec-fetch-site'] !== undefined) return headers['sec-fetch-site'] === 'same-origin'
  const { origin } = headers
  return typeof origin === 'string' && URL.canParse(origin) && new URL(origin).host === hostOf(headers)
}

/** True if a page of another origin has sent the request. Older browsers omit the header, and yield false. */
export function isFromElsewhere({ headers }: Pick<Visitor, 'headers'>): boolean {
  return ['cross-site', 'same-site'].includes(String(headers['sec-fetch-site']))
}

/** HTTP/2 has another name for the host. */
function hostOf(headers: Visitor['headers']): string {
  return String(headers.host ?? headers[':authority'] ?? '')
}

async function inTime(answer: boolean | Promise<boolean>): Promise<boolean> {
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<never>((_, reject) => {
    const error = new Error(`The authorize function of the dashboard did not answer within ${AUTHORIZE_MS_MAX} ms.`)
    timer = setTimeout(() => reject(error), AUTHORIZE_MS_MAX)
  })
  try {
    // Only true opens the dashboard. A function that returns a user or a string by mistake must not.
    return (await Promise.race([answer, late])) === true
  } finally {
    clearTimeout(timer)
  }
}
