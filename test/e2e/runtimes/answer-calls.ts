/** The other end of `runtime-process.ts`. */
import process from 'node:process'
import { createInterface } from 'node:readline'

export type Calls = Record<string, (...args: never[]) => unknown>

export interface Reply {
  readonly id: number
  readonly value?: unknown
  readonly error?: string
}

export function answerCalls(calls: Calls): void {
  const send = (reply: Reply): void => console.log(JSON.stringify(reply))
  createInterface(process.stdin).on('line', async line => {
    const [id, name, args] = JSON.parse(line) as [number, string, never[]]
    try {
      send({ id, value: await calls[name]?.(...args) })
    } catch (error) {
      send({ id, error: `${error}` })
    }
  })
}
