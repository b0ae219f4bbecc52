local function session(id) return kvdb.key("session", kvdb.sha256(id or "")) end
local function user() return kvdb.get(session(kvdb.req.cookies.sid)) or kvdb.respond(401) end

kvdb.serve({
  ["GET /tickets"] = function()
    kvdb.live()
    return kvdb.index("by_owner"):list({user(), "open"}, {reverse = true, limit = 20})
  end,
  ["POST /tickets"] = function()
    local input = kvdb.input({title = "string"})
    local _, id = kvdb.incr("last_ticket")
    kvdb.json.set("ticket:" .. id, {id = id, owner = user(), status = "open", title = input.title})
  end,
  ["POST /login/:name"] = function(p)
    local id = kvdb.uuid()
    kvdb.set(session(id), p.name, {ttl = 86400})
    kvdb.cookie("sid", id, {ttl = 86400})
  end,
  ["POST /logout"] = function()
    kvdb.delete(session(kvdb.req.cookies.sid))
  end,
  ["GET /notes"] = function()
    kvdb.watch(kvdb.key("note", user(), ""))
  end,
})
