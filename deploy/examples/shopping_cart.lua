-- A shopping cart that only its owner can see and change. The owner calls it with a token from
-- shopping_cart_open.lua.
--
--   ?action=add&item=apple&n=2   ?action=remove&item=apple   ?action=show
--
-- The script need not check whose cart it is. It has only the permissions of the token, so `kvdb` refuses
-- keys outside of the token's prefix, whatever the parameters are.
--
-- try: ?action=add&item=apple&n=1

local prefix = kvdb.scope.prefix .. "item:"

local function key()
  return prefix .. kvdb.input({item = {"string", max = 100, pattern = "[%w_-]+"}}).item
end

local actions = {}

function actions.add()
  local n = kvdb.input({n = {"integer", min = 1, max = 100, default = 1}}).n
  kvdb.incr(key(), n, {ttl = 7 * 24 * 60 * 60})
end

function actions.remove()
  kvdb.delete(key())
end

function actions.show()
end

local input = kvdb.input({action = {"string", one_of = {"add", "remove", "show"}}})
actions[input.action]()

-- Answer the cart after the change: a script sees its own writes.
local entries = kvdb.list(prefix, {values = true})
local cart = {}
for _, entry in ipairs(entries) do
  cart[string.sub(entry[1], #prefix + 1)] = tonumber(entry[2])
end
kvdb.say(kvdb.json.encode(cart))
