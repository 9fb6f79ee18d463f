-- Makes Lua's libraries tell the meter what they do. It runs before the sandbox, and returns `join` for the script.
local meter = ...
local charge, made, built, parsed, store = meter.charge, meter.made, meter.built, meter.parsed, meter.store
local type, select, string, table, math = type, select, string, table, math

-- Called as fields, they have their names in errors.
local lua = {
  byte = string.byte, char = string.char, format = string.format, len = string.len, lower = string.lower,
  rep = string.rep, reverse = string.reverse, sub = string.sub, upper = string.upper,
  concat = table.concat, insert = table.insert, remove = table.remove, sort = table.sort,
  fmod = math.fmod, max = math.max, min = math.min,
  getmetatable = getmetatable, rawset = rawset, setmetatable = setmetatable, tonumber = tonumber, tostring = tostring,
}

-- A number in the place of a string becomes one.
local function text(value)
  return type(value) == "number" and meter.written(value) or value
end

function string.byte(value, ...) return lua.byte(text(value), ...) end
function string.len(value) return lua.len(text(value)) end
function string.sub(value, ...) return made(lua.sub(text(value), ...)) end
function string.lower(value) return built(lua.lower(text(value))) end
function string.upper(value) return built(lua.upper(text(value))) end
function string.reverse(value) return built(lua.reverse(text(value))) end
function string.rep(value, ...) return built(lua.rep(text(value), ...)) end
function tostring(value) return lua.tostring(text(value)) end

function string.char(...) parsed(select("#", ...)) return made(lua.char(...)) end
function math.max(...) parsed(select("#", ...)) return lua.max(...) end
function math.min(...) parsed(select("#", ...)) return lua.min(...) end

-- Some C libraries take a round for each bit by which the exponents differ.
function math.fmod(...) charge(50) return lua.fmod(...) end
math.mod = math.fmod

function tonumber(...)
  local value, base = ...
  if base and type(text(value)) == "string" then charge(lua.len(value) / 16) end
  return lua.tonumber(...)
end

function string.format(...) meter.format(...) return made(lua.format(...)) end
function table.concat(...) meter.concat(...) return made(lua.concat(...)) end

function getmetatable(...) meter.metatable() return lua.getmetatable(...) end
function setmetatable(...) meter.metatable() return lua.setmetatable(...) end
function rawset(target, key, value) return lua.rawset(target, store(key), value) end

function table.insert(...)
  if select("#", ...) > 2 then meter.shift(...) end
  return lua.insert(...)
end

function table.remove(list, position)
  if position then meter.shift(list, position) end
  return lua.remove(list, position)
end

function table.sort(list, less)
  lua.sort(list, function(one, other)
    if one == nil or other == nil then store() end
    return less(one, other)
  end)
end

local joined = lua.setmetatable({}, { __concat = meter.joined })

return function(count)
  meter.join(count)
  return joined
end
