-- Responds with the stored keys, and replaces them with those that every case starts from.
local show, stored = require("show"), kvdb.json.array({})
for _, key in ipairs(kvdb.list("")) do
  local value, info = kvdb.get(key)
  table.insert(stored, show({key, value, type = info.type, expires_at = info.expires_at}))
  assert(not kvdb.delete(key))
end
assert(not (kvdb.set("a", "text", {type = "text/x-a"}) or kvdb.set("count", 7)))
for n, name in {"Kim", "Bob", "Zoë"} do
  assert(not kvdb.set("user:" .. n, `\{"name":"{name}","age":{30 + n // 2}}`))
end
for _, id in kvdb.req.json do kvdb.cancel(id) end
kvdb.schedule("order", {}, {id = "pending", cron = "0 0 29 2 *"})
kvdb.respond(200, stored)
