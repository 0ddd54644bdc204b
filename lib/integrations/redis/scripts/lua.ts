/**
 * Runs Lua scripts, with the interpreter of the package `fengari`. Each run has a state of its own, so no script changes
 * another one. This file imports nothing, because the thread of the scripts should start soon.
 */

/**
 * Maximum nesting of tables in a result. A table may contain itself, and each level takes two slots of the Lua stack.
 */
const DEPTH_MAX = 8
/**
 * Errors and statuses are truncated to this size before they become strings. One string far beyond the thread's memory
 * limit would terminate the whole process.
 */
const MESSAGE_BYTES_MAX = 4_096

/** A value of Lua, in a form that goes from one thread to another. A list ends before its first nil. */
export type LuaValue =
  null | number | Uint8Array | { readonly ok: string } | { readonly err: string } | readonly LuaValue[]

export interface LuaScript {
  readonly source: Uint8Array
  /** Undefined if the script is only compiled. */
  readonly given: { readonly KEYS: readonly Uint8Array[]; readonly ARGV: readonly Uint8Array[] } | undefined
}

type CallCommand = (words: readonly Uint8Array[]) => LuaValue

/** A state of the interpreter, with a stack of values. */
type State = object
type HostFunction = (state: State) => number

/** The functions of `fengari` that are used here. It has no types of its own, and has the names of Lua's C library. */
interface Lua {
  lua_createtable(state: State, items: number, fields: number): void
  lua_getfield(state: State, at: number, name: Uint8Array): number
  lua_gettop(state: State): number
  lua_pcall(state: State, given: number, results: number, handler: number): number
  lua_pushboolean(state: State, value: boolean): void
  lua_pushcfunction(state: State, fn: HostFunction): void
  lua_pushnumber(state: State, value: number): void
  lua_pushstring(state: State, value: Uint8Array): void
  lua_pushvalue(state: State, at: number): void
  lua_rawgeti(state: State, at: number, index: number): number
  lua_rawseti(state: State, at: number, index: number): void
  lua_setfield(state: State, at: number, name: Uint8Array): void
  lua_setglobal(state: State, name: Uint8Array): void
  lua_settop(state: State, top: number): void
  lua_toboolean(state: State, at: number): boolean
  lua_tonumber(state: State, at: number): number
  lua_tostring(state: State, at: number): Uint8Array
  lua_type(state: State, at: number): number
}

export interface Fengari {
  readonly lua: Lua
  readonly lauxlib: {
    luaL_loadbufferx(state: State, source: Uint8Array, size: null, name: Uint8Array, mode: Uint8Array): number
    luaL_newstate(): State
    luaL_requiref(state: State, name: Uint8Array, open: unknown, isGlobal: number): void
  }
  readonly lualib: Readonly<Record<'luaopen_base' | 'luaopen_string' | 'luaopen_table' | 'luaopen_math', unknown>>
}

const TYPE = { boolean: 1, number: 3, string: 4, table: 5 } as const
const NO_WORD = { err: 'ERR Lua redis lib command arguments must be strings or integers' }

/**
 * Scripts of Redis expect these functions. None of them reaches the machine.
 *
 * In Redis, all numbers are floats. The integers of `fengari` wrap at 32 bits, so a script gets none from outside.
 * Arguments are strings, and `math.min` of Lua 5.3 would compare them by their letters.
 */
const PRELUDE = `
local run = run_command
local function floating(fn)
  return function(...) local n = fn(...) return n and n + 0.0 end
end
tonumber, math.floor, math.ceil = floating(tonumber), floating(math.floor), floating(math.ceil)
local function numeric(fn)
  return function(...)
    local given = table.pack(...)
    for i = 1, given.n do given[i] = given[i] + 0.0 end
    return fn(table.unpack(given))
  end
end
math.min, math.max = numeric(math.min), numeric(math.max)
unpack = table.unpack
run_command, load, loadfile, dofile, print, collectgarbage, require = nil
KEYS, ARGV = {}, {}
redis = {
  pcall = run,
  call = function(...)
    local reply = run(...)
    if type(reply) == 'table' and reply.err then error(reply, 0) end
    return reply
  end,
  error_reply = function(text) return { err = text } end,
  status_reply = function(text) return { ok = text } end,
  log = function() end,
  replicate_commands = function() return true end
}
setmetatable(_G, { __newindex = function(_, name)
  error("Script attempted to create global variable '" .. tostring(name) .. "'", 2)
end })
`

const text = (value: string): Uint8Array => Buffer.from(value)
const messageOf = (bytes: Uint8Array): string => String(Buffer.from(bytes.subarray(0, MESSAGE_BYTES_MAX)))

/** Returns the result of the script, or its error. */
export function runScript(fengari: Fengari, { source, given }: LuaScript, call: CallCommand): LuaValue {
  const state = new LuaState(fengari, call)
  const mistake = state.load(source, 'user_script')
  if (mistake !== undefined) return { err: `ERR Error compiling script (new function): ${mistake}` }
  return given === undefined ? null : state.run(given)
}

class LuaState {
  readonly #fengari: Fengari
  readonly #state: State
  readonly #call: CallCommand

  constructor(fengari: Fengari, call: CallCommand) {
    this.#fengari = fengari
    this.#call = call
    const { lua, lauxlib, lualib } = fengari
    const state = lauxlib.luaL_newstate()
    this.#state = state
    const libraries = { _G: 'base', string: 'string', table: 'table', math: 'math' } as const
    for (const [name, library] of Object.entries(libraries))
      lauxlib.luaL_requiref(state, text(name), lualib[`luaopen_${library}`], 1)
    lua.lua_pushcfunction(state, () => this.#runCommand())
    lua.lua_setglobal(state, text('run_command'))
    this.load(text(PRELUDE), 'prelude')
    lua.lua_pcall(state, 0, 0, 0)
    lua.lua_settop(state, 0)
  }

  /** Puts the program on the stack as a function, or returns the mistake in it. Compiled programs are refused. */
  load(source: Uint8Array, name: string): string | undefined {
    const { lua, lauxlib } = this.#fengari
    if (lauxlib.luaL_loadbufferx(this.#state, source, null, text(`@${name}`), text('t')) === 0) return undefined
    return messageOf(lua.lua_tostring(this.#state, -1))
  }

  run(given: NonNullable<LuaScript['given']>): LuaValue {
    const { lua } = this.#fengari
    const state = this.#state
    for (const [name, words] of Object.entries(given)) {
      this.#push(words)
      lua.lua_setglobal(state, text(name))
    }
    const hasFailed = lua.lua_pcall(state, 0, 1, 0) !== 0
    const reply = this.#valueAt(-1)
    const isError = reply !== null && typeof reply === 'object' && 'err' in reply
    if (!hasFailed || isError) return reply
    if (reply instanceof Uint8Array) return { err: `ERR ${messageOf(reply)}` }
    return { err: `ERR ${typeof reply === 'number' ? reply : 'the script has failed, and its error is no text'}` }
  }

  /** The function behind `redis.call` and `redis.pcall`. */
  #runCommand(): number {
    const { lua } = this.#fengari
    const words = Array.from({ length: lua.lua_gettop(this.#state) }, (_, i) => this.#wordAt(i + 1))
    this.#push(words.every(word => word !== undefined) ? this.#call(words) : NO_WORD)
    return 1
  }

  #wordAt(at: number): Uint8Array | undefined {
    const { lua } = this.#fengari
    const type = lua.lua_type(this.#state, at)
    // Lua would write only 14 digits.
    if (type === TYPE.number) return Buffer.from(String(lua.lua_tonumber(this.#state, at)))
    return type === TYPE.string ? lua.lua_tostring(this.#state, at) : undefined
  }

  #push(value: LuaValue): void {
    const { lua } = this.#fengari
    const state = this.#state
    if (value === null) return lua.lua_pushboolean(state, false)
    if (typeof value === 'number') return lua.lua_pushnumber(state, value)
    if (value instanceof Uint8Array) return lua.lua_pushstring(state, value)
    lua.lua_createtable(state, 0, 0)
    if (Array.isArray(value)) {
      for (const [i, part] of value.entries()) {
        this.#push(part)
        lua.lua_rawseti(state, -2, i + 1)
      }
      return
    }
    for (const [name, word] of Object.entries(value)) {
      lua.lua_pushstring(state, text(word))
      lua.lua_setfield(state, -2, text(name))
    }
  }

  #valueAt(at: number, depth = 0): LuaValue {
    const { lua } = this.#fengari
    switch (lua.lua_type(this.#state, at)) {
      case TYPE.boolean:
        return lua.lua_toboolean(this.#state, at) ? 1 : null
      case TYPE.number:
        return Math.trunc(lua.lua_tonumber(this.#state, at))
      case TYPE.string:
        return lua.lua_tostring(this.#state, at)
      case TYPE.table:
        return depth < DEPTH_MAX ? this.#tableAt(at, depth) : { err: 'ERR reached lua stack limit' }
      default:
        return null
    }
  }

  /** A table with `err` or `ok` is an error or a status. Any other one is a list, up to its first nil. */
  #tableAt(at: number, depth: number): LuaValue {
    const { lua } = this.#fengari
    const state = this.#state
    for (const name of ['err', 'ok'] as const) {
      const isText = lua.lua_getfield(state, at, text(name)) === TYPE.string
      const found = isText ? messageOf(lua.lua_tostring(state, -1)) : undefined
      lua.lua_settop(state, -2)
      if (found !== undefined) return name === 'err' ? { err: found } : { ok: found }
    }
    const parts: LuaValue[] = []
    for (let i = 1; lua.lua_rawgeti(state, at, i) > 0; i++) {
      parts.push(this.#valueAt(-1, depth + 1))
      lua.lua_settop(state, -2)
    }
    lua.lua_settop(state, -2)
    return parts
  }
}
