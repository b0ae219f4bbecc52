-- Makes the checks of input.lua by hand, except that it misses a repeated parameter and reports only the first problem.
local body = kvdb.req.json or {}

local function required(name)
  local value, other = kvdb.var[name], body[name]
  if value and other and value ~= tostring(other) then
    kvdb.abort(400, name .. " is given twice")
  end
  value = tostring(value or other or "")
  if value == "" or not utf8.len(value) then
    kvdb.abort(400, name .. " is missing or invalid")
  end
  return value
end

local from, to = required("from"), required("to")
local amount = tonumber(required("amount"):match("^-?%d+$") or "")
if not amount or amount < 1 or amount > 1000 then
  kvdb.abort(400, "amount must be an integer from 1 to 1000")
end
kvdb.set(from .. to, amount)
