-- Builds the environment of scripts, and returns the functions that compile and run one.
--
-- Two rules hold for everything that a script can reach:
-- 1. No table outlives the script unless it is read-only, so scripts can share a state.
-- 2. No C function runs for more than linear time in its input, because the instruction hook
--    cannot interrupt it. The others are replaced here or in Rust.

local native = ...
local charge, caught, find = native.charge, native.caught, native.string.find
local error, rawget, rawset, select, type = error, rawget, rawset, select, type
local load, pcall, unpack, xpcall = load, pcall, unpack, xpcall
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local byte, sub, floor = string.byte, string.sub, math.floor
local create, resume, status, yield =
  coroutine.create, coroutine.resume, coroutine.status, coroutine.yield

local MAX_COMPILED = 512
local MAX_INT = 2 ^ 31 - 1
local MAX_RESULTS = 8000
local READ_ONLY = "Attempt to modify a readonly table"

local globals = {}
for name in string.gmatch(
  "_VERSION assert error getmetatable ipairs next pairs rawequal rawget select setmetatable "
    .. "tonumber tostring type coroutine math string table",
  "%S+"
) do
  globals[name] = _G[name]
end
for _, name in ipairs({ "bit", "cjson", "cmsgpack", "redis", "struct" }) do
  globals[name] = native[name]
end
for _, library in ipairs({ "math", "string" }) do
  for name, replacement in pairs(native[library]) do
    globals[library][name] = replacement
  end
end
string.dump = nil

local function expect(value, wanted, position, name)
  if type(value) ~= wanted then
    local text = "bad argument #%d to '%s' (%s expected, got %s)"
    error(text:format(position, name, wanted, type(value)), 3)
  end
end

-- Read-only tables

local is_read_only = {}

local function refuse_write()
  error(READ_ONLY, 2)
end

local function read_only(contents)
  local view = setmetatable({}, { __index = contents, __newindex = refuse_write, __metatable = false })
  is_read_only[view] = true
  return view
end

local environment = read_only(globals)

function globals.rawset(t, key, value)
  if is_read_only[t] then
    error(READ_ONLY, 2)
  end
  return rawset(t, key, value)
end

-- Errors. `caught` raises an error again if the script has reached a limit.

local function finish_pcall(ok, ...)
  if ok then
    return true, ...
  end
  local why = caught((...))
  if type(why) == "table" and type(rawget(why, "err")) == "string" then
    return false, why.err
  end
  return false, why
end

function globals.pcall(...)
  return finish_pcall(pcall(...))
end

local function finish_xpcall(handler, ok, ...)
  if ok then
    return true, ...
  end
  return false, (select(2, globals.pcall(handler, caught((...)))))
end

-- The handler runs after the stack has unwound. Lua would run it with the hook disabled.
function globals.xpcall(body, handler)
  return finish_xpcall(handler, pcall(body))
end

-- Coroutines. Lua ends the process if an allocation fails on behalf of a suspended coroutine. So
-- arguments travel in one table, which needs no stack space, and the messages that `resume` can
-- create already exist.

native.resume_messages = { "C stack overflow", "error in error handling" }

local function spread(arguments)
  return unpack(arguments, 1, arguments.n)
end

local function finish_resume(ok, ...)
  if ok then
    return true, ...
  end
  return false, caught((...))
end

function coroutine.create(body)
  expect(body, "function", 1, "create")
  -- A short coroutine can end before its first hook.
  charge(8)
  return create(function(arguments)
    return body(spread(arguments))
  end)
end

function coroutine.resume(thread, ...)
  if status(thread) ~= "suspended" then
    return false, "cannot resume " .. status(thread) .. " coroutine"
  end
  return finish_resume(resume(thread, { n = select("#", ...), ... }))
end

function coroutine.yield(...)
  return spread(yield(...))
end

local function finish_wrapped(ok, ...)
  if not ok then
    error((...), 0)
  end
  return ...
end

function coroutine.wrap(body)
  local thread = coroutine.create(body)
  return function(...)
    return finish_wrapped(coroutine.resume(thread, ...))
  end
end

-- Tables. A sparse table can have a length of billions, so loops over a length run in Lua.

function globals.unpack(t, first, last)
  expect(t, "table", 1, "unpack")
  first, last = (first or 1) + 0, (last or #t) + 0
  if last < first then
    return
  elseif not (last - first < MAX_RESULTS and first > -MAX_INT and last < MAX_INT) then
    error("too many results to unpack", 2)
  elseif first == 1 and last == #t then
    -- Arguments count towards the limit of the stack.
    return unpack(t)
  end
  return unpack(t, first, last)
end

-- C shifts elements much faster, but each hole can make it rehash the whole table. Looking for
-- holes pays only if a good part of the table moves.
local function shifts_in_c(t, position)
  return position >= 1 and (#t - position) * 16 > #t and native.is_dense(t)
end

function table.insert(t, ...)
  if is_read_only[t] then
    error(READ_ONLY, 2)
  elseif select("#", ...) ~= 2 then
    return insert(t, ...)
  end
  expect(t, "table", 1, "insert")
  local position, value = ...
  position = floor(position)
  if shifts_in_c(t, position) then
    return insert(t, position, value)
  end
  for n = #t, position, -1 do
    rawset(t, n + 1, rawget(t, n))
  end
  rawset(t, position, value)
end

function table.remove(t, position)
  if position == nil then
    return remove(t)
  end
  expect(t, "table", 1, "remove")
  position = floor(position)
  if shifts_in_c(t, position) then
    return remove(t, position)
  end
  local last, removed = #t, rawget(t, position)
  if position >= 1 and position <= last then
    for n = position, last - 1 do
      rawset(t, n, rawget(t, n + 1))
    end
    rawset(t, last, nil)
    return removed
  end
end

local function ascending(a, b)
  return a < b
end

function table.sort(t, before)
  return sort(t, before and function(a, b)
    return before(a, b)
  end or ascending)
end

function table.concat(...)
  charge(1)
  return concat(...)
end

local function each(iterate)
  return function(t, visit)
    for key, value in iterate(t) do
      local result = visit(key, value)
      if result ~= nil then
        return result
      end
    end
  end
end

table.foreach, table.foreachi = each(pairs), each(ipairs)

-- Strings

-- The captures of a match, or the whole match if the pattern has none.
local function captures(text, first, last, ...)
  if select("#", ...) == 0 then
    return sub(text, first, last)
  end
  return ...
end

function string.gmatch(text, pattern)
  text, pattern = sub(text, 1), sub(pattern, 1)
  if byte(pattern) == byte("^") then
    pattern = "%" .. pattern
  end
  local from = 1
  local function advance(first, last, ...)
    if first then
      from = last < first and first + 1 or last + 1
      return captures(text, first, last, ...)
    end
  end
  return function()
    if from <= #text + 1 then
      return advance(find(text, pattern, from))
    end
  end
end
string.gfind = string.gmatch

-- Expands `%0` to `%9` and `%%` in a replacement string.
local function expand(template, whole, ...)
  local parts, from = {}, 1
  while true do
    local at = find(template, "%", from, true)
    parts[#parts + 1] = sub(template, from, (at or 0) - 1)
    if not at then
      return concat(parts)
    end
    local escaped = sub(template, at + 1, at + 1)
    local n = tonumber(escaped)
    if n and n > select("#", ...) then
      error("invalid capture index")
    end
    parts[#parts + 1] = n and select(n + 1, whole, ...) or escaped
    from = at + 2
  end
end

local function replacer(with)
  if type(with) == "function" then
    return function(_, ...)
      return with(...)
    end
  elseif type(with) == "table" then
    return function(_, key)
      return with[key]
    end
  elseif type(with) ~= "string" and type(with) ~= "number" then
    error("bad argument #3 to 'gsub' (string/function/table expected)", 3)
  end
  local is_template = find(with, "%", 1, true)
  return function(...)
    return is_template and expand(with, ...) or with
  end
end

function string.gsub(text, pattern, with, limit)
  text, pattern, limit = sub(text, 1), sub(pattern, 1), floor(limit or MAX_INT)
  if byte(pattern) == byte("^") and limit > 1 then
    limit = 1
  end
  local replace, parts, count, copied, from = replacer(with), {}, 0, 0, 1
  local function substitute(first, last, ...)
    if not first then
      return false
    end
    local whole = sub(text, first, last)
    local value = replace(whole, captures(text, first, last, ...)) or whole
    if type(value) ~= "string" and type(value) ~= "number" then
      error("invalid replacement value (a " .. type(value) .. ")")
    end
    count = count + 1
    parts[count] = sub(text, copied + 1, first - 1) .. value
    copied, from = last, last < first and first + 1 or last + 1
    return true
  end
  while count < limit and from <= #text + 1 and substitute(find(text, pattern, from)) do
  end
  return concat(parts) .. sub(text, copied + 1), count
end

-- Compiling

-- The parser can take quadratic time, so it gets the code in pieces, with a check before each.
local function compile(code, name)
  if byte(code) == 27 then
    return nil, "binary chunks are not allowed"
  end
  local read = 0
  collectgarbage("stop")
  local ok, chunk, why = pcall(load, function()
    charge(256)
    read = read + 256
    return sub(code, read - 255, read)
  end, name)
  collectgarbage("restart")
  if not ok or not chunk then
    return nil, caught(why or chunk)
  end
  return setfenv(chunk, environment)
end

function globals.loadstring(code)
  expect(code, "string", 1, "loadstring")
  return compile(code, "=loadstring")
end

-- The collector's settings would outlive the script.
function globals.collectgarbage(option)
  if option == nil or option == "collect" or option == "count" then
    charge(1)
    return collectgarbage(option)
  end
  return 0
end

local redis = globals.redis
for name, value in pairs(globals) do
  if type(value) == "table" then
    globals[name] = read_only(value)
  end
end
globals._G = environment
getmetatable("").__metatable = false
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

local compiled, count = {}, 0

local function compile_once(code)
  if compiled[code] then
    return compiled[code]
  end
  local script, why = compile(code, "@user_script")
  if count == MAX_COMPILED then
    compiled, count = {}, 0
  end
  compiled[code], count = script, count + 1
  return script, why
end

local function run(script, keys, arguments, call, protected_call)
  globals.KEYS, globals.ARGV, redis.call, redis.pcall = keys, arguments, call, protected_call
  local ok, result = xpcall(script, native.note_line)
  globals.KEYS, globals.ARGV = nil, nil
  return ok, result
end

return compile_once, run
