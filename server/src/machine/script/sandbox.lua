-- All that a script can reach. Returns a function that runs the script with its keys and arguments.
local host, script, note_line = ...
local charge, catch, find = host.charge, host.catch, host.find
local type, error, select, tonumber, string, table = type, error, select, tonumber, string, table
-- A script can replace what the libraries hold, but not these.
local abs, max, sub, len = math.abs, math.max, string.sub, string.len

local by_address = { table = true, ["function"] = true, userdata = true }

local function guard(key)
  if by_address[type(key)] then
    error("a " .. type(key) .. " can't be the key of a table here: use a string or a number", 2)
  end
  return key
end

local meter = setmetatable({}, {
  __concat = function(_, value)
    if type(value) == "string" then charge(#value) end
    return value
  end,
})

-- A function in C counts as one instruction, so those that loop pay beforehand.
local function charged(original, cost)
  return function(...)
    charge(cost(...))
    return original(...)
  end
end

local function size(value)
  return (type(value) == "table" or type(value) == "string") and #value or 0
end

-- Endless for a number that might overflow an int of C.
local function magnitude(value)
  local number = tonumber(value) or 0
  return abs(number) < 2 ^ 30 and abs(number) or 1 / 0
end

local function by_bytes(text)
  return size(text) / 16
end

local function by_range(list, first, last)
  if magnitude(first) + magnitude(last) == 1 / 0 then return 1 / 0 end
  return last and magnitude((tonumber(last) or 0) - (tonumber(first) or 1)) or size(list) + magnitude(first)
end

string.lower, string.upper = charged(string.lower, by_bytes), charged(string.upper, by_bytes)
string.reverse = charged(string.reverse, by_bytes)
string.rep = charged(string.rep, function(text, count)
  return (size(text) + 1) * magnitude(count) / 16
end)
table.remove = charged(table.remove, function(list, position)
  return position and by_range(list, position, size(list)) / 4 or 0
end)
table.insert = charged(table.insert, function(list, ...)
  return select("#", ...) > 1 and by_range(list, (...), size(list)) / 4 or 0
end)

local concat, format, sort = table.concat, string.format, table.sort

local function paid(text)
  charge(#text / 16)
  return text
end

function table.concat(list, separator, first, last)
  charge(by_range(list, first, last))
  return paid(concat(list, separator, first, last))
end

function string.format(...)
  charge(16 * select("#", ...))
  return paid(format(...))
end

function table.maxn(list)
  local highest = 0
  for key in next, list do
    if type(key) == "number" then highest = max(highest, key) end
  end
  return highest
end

function table.sort(list, less)
  sort(list, function(one, other)
    if less then return less(one, other) end
    return one < meter .. other
  end)
end

local function captures(text, first, last, ...)
  if ... then return ... end
  return first and sub(text, first, last)
end

function string.match(text, pattern, from)
  return captures(text, find(text, pattern, from))
end

function string.gmatch(text, pattern)
  local from, length = 1, len(text)
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end
  local function advance(first, last, ...)
    from = first and max(first, last) + 1 or length + 2
    return captures(text, first, last, ...)
  end
  return function()
    if from <= length + 1 then return advance(find(text, pattern, from)) end
  end
end

string.find, string.gfind, string.dump = find, nil, nil
table.foreach, table.foreachi, math.random, math.randomseed = nil, nil, nil, nil

local function caught(handler, done, ...)
  if done then return true, ... end
  if handler then return false, (handler(catch((...)))) end
  return false, catch((...))
end

function string.gsub(text, pattern, by, count)
  local lookup = type(by) == "table" and function(key) return by[key] end or type(by) == "function" and by
  return host.gsub(text, pattern, lookup and function(...) return caught(nil, pcall(lookup, ...)) end or by, count)
end

local globals = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
  rawequal = rawequal, rawget = rawget, select = select, setmetatable = setmetatable, tonumber = tonumber, type = type,
  math = math, string = string, table = table, _VERSION = _VERSION,
  unpack = charged(unpack, by_range),
  pcall = function(...) return caught(nil, pcall(...)) end,
  xpcall = function(body, handler) return caught(handler, pcall(body)) end,
  rawset = function(target, key, value) return rawset(target, guard(key), value) end,
  cjson = { encode = host.encode, decode = host.decode, null = host.null },
}

function globals.tostring(value)
  if not by_address[type(value)] then return tostring(value) end
  local meta = getmetatable(value)
  local own = type(meta) == "table" and rawget(meta, "__tostring")
  return own and own(value) or type(value)
end

globals.redis = {
  call = host.call, pcall = host.pcall, sha1hex = host.sha1hex,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = "7.0.0", REDIS_VERSION_NUM = 0x070000,
  log = function() end,
  replicate_commands = function() return true end,
  status_reply = function(text) return { ok = text } end,
  error_reply = function(text)
    text = string.match(text, "^%-?(.*)")
    return { err = find(text, " ") and text or "ERR " .. text }
  end,
  setresp = function(version)
    if version ~= 2 then error("scripts get replies in RESP2 only", 2) end
  end,
}

setmetatable(globals, {
  __index = function(_, name) error("Script attempted to access nonexistent global variable '" .. name .. "'", 2) end,
})
globals._G = setmetatable({}, {
  __index = globals,
  __newindex = function() error("Attempt to modify a readonly table", 2) end,
  __metatable = false,
})

return function(keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local done, value = xpcall(setfenv(script, globals._G)(guard, meter), note_line)
  return done, value
end
