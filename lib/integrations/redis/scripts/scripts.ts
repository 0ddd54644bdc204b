/** The scripts that the clients of a server have sent. */
import { hash } from 'node:crypto'
import { Refusal, type Reply, Unsupported } from '../replies.ts'
import { type KnownScript, knownScript } from './known.ts'
import { type CallCommand, ScriptThread } from './script-thread.ts'

const SCRIPTS_MAX = 500
const SCRIPT_BYTES_MAX = 64 * 1024
const TOO_LONG = `a script may have ${SCRIPT_BYTES_MAX} bytes`

interface Script {
  readonly hash: string
  readonly source: Buffer
  /** Undefined if the script needs an interpreter. */
  readonly known: KnownScript | undefined
}

/** The scripts of a server. */
export class Scripts {
  readonly #thread = new ScriptThread()
  /** By their hash. If there are too many, the oldest goes. */
  readonly #scripts = new Map<string, Script>()

  find(hash: string): Script | undefined {
    return this.#scripts.get(hash.toLowerCase())
  }

  /** Throws a `Refusal` for a script with a wrong syntax. */
  async add(source: Buffer): Promise<Script> {
    if (source.length > SCRIPT_BYTES_MAX)
      throw new Unsupported(`ERR ${TOO_LONG}, and this one has ${source.length}`, TOO_LONG)
    const sha1 = hash('sha1', source)
    const found = this.#scripts.get(sha1)
    if (found !== undefined) return found
    const script = { hash: sha1, source: Buffer.from(source), known: knownScript(source) }
    if (script.known === undefined) {
      const mistake = await this.#thread.run({ source, given: undefined }, noCommands)
      if (mistake instanceof Refusal) throw mistake
    }
    this.#scripts.set(sha1, script)
    const [oldest] = this.#scripts.keys()
    if (this.#scripts.size > SCRIPTS_MAX) this.#scripts.delete(oldest as string)
    return script
  }

  run({ source }: Script, KEYS: readonly Buffer[], ARGV: readonly Buffer[], call: CallCommand): Promise<Reply> {
    return this.#thread.run({ source, given: { KEYS, ARGV } }, call)
  }

  clear(): void {
    this.#scripts.clear()
  }

  close(): Promise<void> {
    return this.#thread.close()
  }
}

/** A script that is only compiled calls nothing. */
const noCommands: CallCommand = () => null
