/** The commands of `apply` and `transaction`, as an application sees them: those of Redis on one value. */
import type { Awaitable, Version } from '../cluster/topology/cache-definition.ts'

/** With scores, each member is a list of two. */
type Members = readonly (Buffer | string | readonly [member: Buffer, score: string])[]

/** An entry of a stream: its id, such as `1700000000000-0`, and its fields, each followed by its value. */
export type StreamEntry = readonly [id: string, fields: readonly Buffer[]]

/** The reply of each command. */
export interface CommandReplies {
  /** Returns the value as it is now. */
  GET: Buffer | null
  /** Returns 1 if there is a value. */
  EXISTS: number
  /** Deletes the value. Returns 1 if there was one. */
  DEL: number
  /** Returns the seconds until the value expires: -1 if it never expires, and -2 if there is no value. */
  TTL: number
  /** The same in milliseconds. */
  PTTL: number
  /** Returns when the value expires, in seconds since 1970. -1 and -2 mean the same as for `TTL`. */
  EXPIRETIME: number
  /** The same in milliseconds. */
  PEXPIRETIME: number
  /** Adds 1 to a number, which is 0 if there is none. Returns the sum. */
  INCR: number
  /** Subtracts 1. */
  DECR: number
  /** Adds an integer. */
  INCRBY: number
  /** Subtracts an integer. */
  DECRBY: number
  /** Adds a decimal number, exactly. Returns the sum as a string. */
  INCRBYFLOAT: Buffer
  /** Adds bytes at the end. Returns the length. */
  APPEND: number
  /** Writes bytes from an offset on. Returns the length. */
  SETRANGE: number
  /** Writes one bit of a string. Returns the old one. */
  SETBIT: number
  /** Returns one bit. */
  GETBIT: number
  /** Counts the bits that are 1, optionally within a range. */
  BITCOUNT: number
  /** Returns the offset of the first bit that is 1 or 0, or -1. */
  BITPOS: number
  /** Adds elements to a HyperLogLog, which counts distinct elements in at most 12 KB. Returns 1 if it has changed. */
  PFADD: number
  /** Estimates the number of distinct elements, with a standard error of 0.81 %. Other HyperLogLogs, as `GET` returns them, count too. */
  PFCOUNT: number
  /** Adds the elements of other HyperLogLogs. The arguments are their values, as `GET` returns them, and not their keys. */
  PFMERGE: 'OK'
  /** Writes a value, with the options `NX`, `XX`, `GET`, `KEEPTTL`, `EX`, `PX`, `EXAT` and `PXAT`. */
  SET: 'OK' | Buffer | null
  /** Writes a value if there is none. Returns 1 if it was written. */
  SETNX: number
  /** Writes a value that expires after the given number of seconds, which is the first argument. */
  SETEX: 'OK'
  /** The same in milliseconds. */
  PSETEX: 'OK'
  /** Writes a value and returns the old one. */
  GETSET: Buffer | null
  /** Deletes the value and returns it. */
  GETDEL: Buffer | null
  /** Returns the value, and changes how long it lives. */
  GETEX: Buffer | null
  /** Deletes the value if it equals the argument. Returns 1 if it did. */
  DELIFEQ: number
  /** Sets the TTL in seconds, with the options `NX`, `XX`, `GT` and `LT`. Returns 1 if it was changed. */
  EXPIRE: number
  /** The same in milliseconds. */
  PEXPIRE: number
  /** Sets the expiry as a Unix time in seconds. */
  EXPIREAT: number
  /** Sets the expiry as a Unix time in milliseconds. */
  PEXPIREAT: number
  /** Removes the TTL. Returns 1 if there was one. */
  PERSIST: number
  /** Returns `string`, `hash`, `set`, `zset`, `list` or `stream`, or `none`. */
  TYPE: 'string' | 'hash' | 'list' | 'set' | 'zset' | 'stream' | 'none'

  /** Writes fields of a hash: a field and its value, and so on. Returns the number of new fields. */
  HSET: number
  /** The same as `HSET`, but returns `OK`. */
  HMSET: 'OK'
  /** Writes a field if it is new. Returns 1 if it was written. */
  HSETNX: number
  /** Returns the value of a field. */
  HGET: Buffer | null
  /** Returns the values of several fields. */
  HMGET: readonly (Buffer | null)[]
  /** Returns all fields with their values. */
  HGETALL: ReadonlyMap<Buffer, Buffer>
  /** Returns all fields. */
  HKEYS: readonly Buffer[]
  /** Returns all values. */
  HVALS: readonly Buffer[]
  /** Returns the number of fields. */
  HLEN: number
  /** Returns the length of a value. */
  HSTRLEN: number
  /** Returns 1 if there is such a field. */
  HEXISTS: number
  /** Deletes fields. Returns how many were removed. */
  HDEL: number
  /** Adds an integer to a field. Returns the sum. */
  HINCRBY: number
  /** Adds a decimal number to a field, exactly. Returns the sum as a string. */
  HINCRBYFLOAT: Buffer
  /** Returns a random field, or `count` of them. With `WITHVALUES`, each one comes with its value. */
  HRANDFIELD: Buffer | null | readonly Buffer[] | readonly (readonly [Buffer, Buffer])[]

  /** Adds members to a set. Returns how many are new. */
  SADD: number
  /** Removes members. Returns how many were removed. */
  SREM: number
  /** Returns 1 if there is such a member. */
  SISMEMBER: number
  /** The same for several members. */
  SMISMEMBER: readonly number[]
  /** Returns all members. */
  SMEMBERS: ReadonlySet<Buffer>
  /** Returns the number of members. */
  SCARD: number
  /** Removes and returns a random member, or `count` of them. */
  SPOP: Buffer | null | ReadonlySet<Buffer>
  /** Returns a random member, or `count` of them. */
  SRANDMEMBER: Buffer | null | readonly Buffer[]

  /** Writes scores and their members, with the options `NX`, `XX`, `GT`, `LT`, `CH` and `INCR`. Returns how many are new. */
  ZADD: number | string | null
  /** Adds to the score of a member. Returns the sum as a string. */
  ZINCRBY: string
  /** Removes members. Returns how many were removed. */
  ZREM: number
  /** Returns the number of members. */
  ZCARD: number
  /** Returns the score of a member as a string. */
  ZSCORE: string | null
  /** Returns the scores of several members. */
  ZMSCORE: readonly (string | null)[]
  /** Returns the rank of a member, which is 0 for the lowest score. */
  ZRANK: number | null
  /** The same from the highest score. */
  ZREVRANK: number | null
  /** Returns the members between two indexes, with the options `BYSCORE`, `BYLEX`, `REV`, `LIMIT` and `WITHSCORES`. */
  ZRANGE: Members
  /** The same as `ZRANGE` with `REV`. */
  ZREVRANGE: Members
  /** The same as `ZRANGE` with `BYSCORE`. */
  ZRANGEBYSCORE: Members
  /** The same with `REV`. */
  ZREVRANGEBYSCORE: Members
  /** The same as `ZRANGE` with `BYLEX`. */
  ZRANGEBYLEX: Members
  /** The same with `REV`. */
  ZREVRANGEBYLEX: Members
  /** Counts the members between two scores. */
  ZCOUNT: number
  /** Counts the members in a lexicographical range. */
  ZLEXCOUNT: number
  /** Removes the members between two ranks. Returns how many were removed. */
  ZREMRANGEBYRANK: number
  /** The same between two scores. */
  ZREMRANGEBYSCORE: number
  /** The same for a lexicographical range. */
  ZREMRANGEBYLEX: number
  /** Removes the member with the lowest score, or `count` of them, and returns them with their scores. */
  ZPOPMIN: Members
  /** The same with the highest scores. */
  ZPOPMAX: Members
  /** Returns a random member, or `count` of them. With `WITHSCORES`, each one comes with its score. */
  ZRANDMEMBER: Buffer | null | Members

  /** Adds values at the beginning of a list. Returns its length. */
  LPUSH: number
  /** Adds values at the end. Returns the length. */
  RPUSH: number
  /** The same as `LPUSH`, but only if there is a list. */
  LPUSHX: number
  /** The same as `RPUSH`, but only if there is a list. */
  RPUSHX: number
  /** Removes and returns the first value, or `count` of them. */
  LPOP: Buffer | null | readonly Buffer[]
  /** The same from the end. */
  RPOP: Buffer | null | readonly Buffer[]
  /** Returns the number of values. */
  LLEN: number
  /** Returns the values between two indexes. */
  LRANGE: readonly Buffer[]
  /** Returns the value at an index. -1 is the last one. */
  LINDEX: Buffer | null
  /** Writes the value at an index. */
  LSET: 'OK'
  /** Removes up to `count` values that equal the argument. Returns how many were removed. */
  LREM: number
  /** Removes all values except those between two indexes. */
  LTRIM: 'OK'
  /** Writes a value `BEFORE` or `AFTER` another one. Returns the length, or -1 if there is no other one. */
  LINSERT: number
  /** Returns the index of a value, with the options `RANK`, `COUNT` and `MAXLEN`. */
  LPOS: number | null | readonly number[]

  /**
   * Appends an entry to a stream: the options `NOMKSTREAM`, `MAXLEN` and `MINID`, an id or `*`, and then fields with
   * their values. Returns the id.
   */
  XADD: string | null
  /** Returns the number of entries. */
  XLEN: number
  /** Returns the entries between two ids, with the option `COUNT`. `-` and `+` are the two ends. */
  XRANGE: readonly StreamEntry[] | null
  /** The same from the newest entry. The higher id comes first. */
  XREVRANGE: readonly StreamEntry[] | null
  /** Returns the entries after an id, which may be followed by `COUNT`. It does not wait for new ones. */
  XREAD: readonly StreamEntry[]
  /** Removes the oldest entries, by `MAXLEN` or `MINID`. Returns how many were removed. */
  XTRIM: number
  /** Removes the entries with these ids. Returns how many were removed. */
  XDEL: number
}
export type CommandName = keyof CommandReplies

export type CommandArguments = readonly (string | number | Uint8Array)[]

/** Runs a command on the copy, and returns its reply. */
export type RunCommand = <C extends CommandName>(command: C, ...args: CommandArguments) => CommandReplies[C]

/** `version` is that of the value before all commands, or undefined if there is none. */
export type TransactionWork<R> = (run: RunCommand, version: Version | undefined) => Awaitable<R>
