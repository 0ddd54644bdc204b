/** Sends an HTTP request to a process of the demo. Its errors name the process and the cause. */

const ANSWER_MS_MAX = 20_000

export interface Question {
  readonly method?: 'GET' | 'PUT'
  /** It is sent as JSON. */
  readonly body?: unknown
  readonly timeoutMs?: number
}

/** `who` is the subject of the error, such as 'process 4711'. */
export async function ask<Answer>(
  who: string,
  url: string,
  { method = 'GET', body: sent, timeoutMs = ANSWER_MS_MAX }: Question = {}
): Promise<Answer> {
  const { status, body } = await send(who, url, { method, body: JSON.stringify(sent) }, timeoutMs)
  if (status !== 200) throw new Error(`${who} answered ${new URL(url).pathname} with status ${status}: ${body}`)
  return JSON.parse(body) as Answer
}

async function send(who: string, url: string, request: RequestInit, timeoutMs: number) {
  try {
    const response = await fetch(url, { ...request, signal: AbortSignal.timeout(timeoutMs) })
    return { status: response.status, body: await response.text() }
  } catch (error) {
    const { name, cause } = error as Error & { cause?: NodeJS.ErrnoException }
    if (name === 'TimeoutError') throw new Error(`${who} did not answer within ${timeoutMs / 1_000} s`)
    throw new Error(`${who} closed the connection (${cause?.code ?? name})`, { cause: error })
  }
}
