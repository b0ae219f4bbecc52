-- A shopping cart that only its owner can see and change. The owner calls it with a token from
-- shopping_cart_open.lua.
--
--   ?action=add&item=apple&n=2   ?action=remove&item=apple   ?action=show
--
-- The script need not check whose cart it is. It has only the permissions of the token, so `kvdb` refuses
-- keys outside of the token's prefix, whatever the parameters are.
--
-- try: ?action=add&item=apple&n=1

kvdb.strict()

local prefix = kvdb.scope.prefix .. "item:"

local function key()
  local item = string.match(kvdb.var.item or "", "^[%w_-]+$")
  if not item or #item > 100 then
    kvdb.abort(400, "item: 1 to 100 letters, digits, _ and -")
  end
  return prefix .. item
end

local actions = {}

function actions.add()
  local n = tonumber(kvdb.var.n or 1)
  if not n or n % 1 ~= 0 or n < 1 or n > 100 then
    kvdb.abort(400, "n: a whole number from 1 to 100")
  end
  kvdb.incr(key(), n, {ttl = 7 * 24 * 60 * 60})
end

function actions.remove()
  kvdb.delete(key())
end

function actions.show()
end

local action = actions[kvdb.var.action]
if not action then
  kvdb.abort(400, "action: add, remove or show")
end
action()

-- Answer the cart after the change: a script sees its own writes.
local entries = kvdb.list(prefix, {values = true})
local cart = {}
for _, entry in ipairs(entries) do
  cart[string.sub(entry[1], #prefix + 1)] = tonumber(entry[2])
end
kvdb.say(kvdb.json.encode(cart))
