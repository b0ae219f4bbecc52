-- Moves stock from one place to another: all items, or none.
--
--   ?from=west&to=east&items={"apple":2,"pear":1}    (percent-encoded, or as a form: curl --data-urlencode)
--
-- The key `stock:PLACE:ITEM` holds the number of items at a place. The sum over all places never changes.
--
-- try: ?from=west&to=east&items=%7B%22apple%22:1%7D

local ITEMS = 100
local NAME, COUNT = {"string", max = 100, pattern = "[%w_-]+"}, {"integer", min = 1, max = 1000000}

local function add(place, item, n)
  -- Stock must not expire, even if the bucket has a `default_ttl`.
  kvdb.incr("stock:" .. place .. ":" .. item, n, {ttl = 0})
end

local input = kvdb.input({from = NAME, to = NAME, items = "string"})
local from, to, items = input.from, input.to, kvdb.json.decode(input.items)
if type(items) ~= "table" or from == to then
  kvdb.abort(400, 'two places, and items: {"apple":2}')
end

local kinds = 0
for item, n in pairs(items) do
  n = kvdb.input({item = NAME, count = COUNT}, {item = item, count = n}).count
  local have = tonumber(kvdb.get("stock:" .. from .. ":" .. item) or 0)
  if not have or have < n then
    -- `abort` also discards the items that this call has already moved.
    kvdb.abort(409, "only " .. (have or 0) .. " of " .. item .. " in " .. from)
  end
  add(from, item, -n)
  add(to, item, n)
  kinds += 1
  if kinds > ITEMS then
    kvdb.abort(400, "at most " .. ITEMS .. " kinds at once")
  end
end
kvdb.say("moved " .. kinds .. " kinds from " .. from .. " to " .. to)
