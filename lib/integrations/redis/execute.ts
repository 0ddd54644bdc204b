/** Runs the commands of one client, and turns errors into replies. */
import { VALUE_BYTE_WEIGHT } from '../server/backlog.ts'
import { filledKeyOf } from './blocking/hints.ts'
import { bytesOfRequest, COMMANDS, type Command, commandNameOf, useOf } from './commands.ts'
import { loggable, Refusal, type Reply, refusalOf, Status, severalKeys, Unsupported } from './replies.ts'
import { OBJECT_BYTES } from './requests.ts'
import { type Answer, type Databases, hasSubscribed, type Request, type Session } from './session.ts'

/** The commands that are allowed before authentication. */
const BEFORE_PASSWORD: ReadonlySet<string> = new Set(['AUTH', 'HELLO', 'QUIT'])
/** The commands that are not queued after `MULTI`. */
const AT_ONCE: ReadonlySet<string> = new Set(['MULTI', 'EXEC', 'DISCARD', 'WATCH', 'QUIT'])
/** The only commands that a RESP 2 subscriber may send, because it cannot distinguish other replies from messages. */
const LISTENING: ReadonlySet<string> = new Set([
  'SUBSCRIBE',
  'PSUBSCRIBE',
  'SSUBSCRIBE',
  'UNSUBSCRIBE',
  'PUNSUBSCRIBE',
  'SUNSUBSCRIBE',
  'PING',
  'QUIT'
])
/** Commands that change a key by another one. */
const CHANGES_SEVERAL = /^(MSETNX|SMOVE|LMOVE|RPOPLPUSH)$/
/** The blocking commands that are not supported. */
const WAITS = /^B(LMPOP|LMOVE|RPOPLPUSH|ZMPOP)$/
const CONSUMER_GROUPS = /^X(GROUP|READGROUP|ACK|PENDING|CLAIM|AUTOCLAIM)$/
const ONLY_LISTENING = 'only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context'
const QUEUED = new Status('QUEUED')
/** The bytes of all commands in a batch. */
const BATCH_BYTES_MAX = 32 * 1024 ** 2
const NAME_LENGTH_MAX = 128

let lastId = 0

export class ClientSession implements Session {
  readonly id = ++lastId
  readonly address: string
  readonly databases: Databases
  cache: Session['cache']
  protocol: Session['protocol'] = 2
  name: Session['name']
  isAuthenticated: boolean
  batch: Session['batch']
  isBatchBroken = false
  mayBlock = true
  watched: Session['watched']
  readonly unconfirmed: Session['unconfirmed'] = new Set()
  isLeaving = false
  readonly channels: Session['channels'] = new Set()
  readonly shardChannels: Session['shardChannels'] = new Set()
  readonly patterns: Session['patterns'] = new Map()
  subscribedBytes = 0
  readonly push: Session['push']
  readonly cutOff: Session['cutOff']
  readonly useOf = useOf
  #batchBytes = 0
  #batchObjects = 0

  constructor(databases: Databases, address: string, push: Session['push'], cutOff: Session['cutOff']) {
    this.address = address
    this.push = push
    this.cutOff = cutOff
    this.databases = databases
    this.cache = databases.at(0)
    this.isAuthenticated = databases.isPassword === undefined
  }

  get heldBytes(): number {
    const ofBatch = this.#batchObjects * OBJECT_BYTES + this.#batchBytes * VALUE_BYTE_WEIGHT
    return this.subscribedBytes + (this.batch?.length ? ofBatch : 0)
  }

  execute(request: Request): Answer {
    const name = commandNameOf(request[0] as Buffer)
    try {
      const command = this.#checked(name, request)
      if (this.batch !== undefined && !AT_ONCE.has(name)) return this.#queue(this.batch, request)
      const answer = command.run(this, request, name)
      const filled = filledKeyOf(name, request)
      return filled === undefined ? answer : Promise.resolve(answer).finally(() => this.databases.waiters.hint(filled))
    } catch (error) {
      return refusalOf(error)
    }
  }

  reported(reply: Reply): Reply {
    if (reply instanceof Unsupported && this.isAuthenticated) this.databases.warnOfRefusal(reply.reason)
    return reply
  }

  #checked(name: string, request: Request): Command {
    // Blocks cross-protocol attacks: a web page can make a browser send an HTTP request to this port.
    if (name === 'POST' || name === 'HOST:') this.isLeaving = true
    try {
      const command = commandOf(name, request)
      if (!this.isAuthenticated && !BEFORE_PASSWORD.has(name)) throw new Refusal('NOAUTH Authentication required.')
      if (this.protocol === 3 || !hasSubscribed(this) || LISTENING.has(name)) return command
      throw new Refusal(`ERR Can't execute '${name.toLowerCase()}': ${ONLY_LISTENING}`)
    } catch (error) {
      if (this.batch !== undefined) this.isBatchBroken = true
      if (name !== 'EXEC' || !(error instanceof Refusal)) throw error
      this.batch = undefined
      this.isBatchBroken = false
      throw new Refusal(`EXECABORT Transaction discarded because of: ${error.message.replace(/^ERR /, '')}`)
    }
  }

  /** The arguments are copied, because each is a view that would keep the whole received chunk in memory. */
  #queue(batch: Request[], request: Request): Reply {
    if (batch.length === 0) {
      this.#batchBytes = 0
      this.#batchObjects = 0
    }
    this.#batchBytes += bytesOfRequest(request)
    if (this.#batchBytes > BATCH_BYTES_MAX) {
      this.isBatchBroken = true
      throw new Unsupported(`ERR a batch may have ${BATCH_BYTES_MAX} bytes, and this one has more. Write several.`)
    }
    batch.push(request.map(argument => Buffer.from(argument)))
    this.#batchObjects += 1 + request.length
    return QUEUED
  }
}

function commandOf(name: string, request: Request): Command {
  const command = COMMANDS.get(name)
  if (command === undefined) throw unknownCommand(name, request)
  const { arity } = command
  if (arity > 0 ? request.length === arity : request.length >= -arity) return command
  throw new Refusal(`ERR wrong number of arguments for '${name.toLowerCase()}' command`)
}

function unknownCommand(word: string, [name, ...given]: Request): Refusal {
  if (CHANGES_SEVERAL.test(word)) return severalKeys(word)
  if (WAITS.test(word))
    return new Unsupported(
      `ERR ${word} is not supported, because a cache may lose the jobs of a queue. Keep Redis for it.`
    )
  if (CONSUMER_GROUPS.test(word))
    return new Unsupported(`ERR ${word} is not supported: streams have no consumer groups. Use XREAD, or keep Redis.`)
  let shown = ''
  for (const argument of given) {
    if (shown.length >= NAME_LENGTH_MAX) break
    shown += `'${argument.toString('utf8', 0, NAME_LENGTH_MAX - shown.length)}' `
  }
  return new Unsupported(
    `ERR unknown command '${name?.toString('utf8', 0, NAME_LENGTH_MAX)}', with args beginning with: ${shown}`,
    `the command ${loggable(word)} is not supported`
  )
}
