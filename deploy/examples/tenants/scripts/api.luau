local NOTES_MAX = 1000

-- Confines the call to one tenant, checks the caller, and returns a function that builds the tenant's keys.
local function enter(tenant)
  local function key(...) return kvdb.key("tenant", tenant, ...) end
  kvdb.scope.prefix = key("")
  local hash = kvdb.sha256(kvdb.req.headers["x-api-key"] or "")
  if not kvdb.get(key("apikey", hash)) then kvdb.respond(401, {error = "wrong API key"}) end
  return key
end

kvdb.serve({
  ["PUT /:tenant/notes/:name"] = function(p)
    local key = enter(p.tenant)
    if not utf8.len(kvdb.req.body) then kvdb.respond(400, {error = "a note must be UTF-8"}) end -- as JSON requires
    if not kvdb.get(key("note", p.name)) then
      local _, count = kvdb.incr(key("count"))
      if count > NOTES_MAX then kvdb.respond(403, {error = "too many notes"}) end -- rolls back the increment
    end
    kvdb.set(key("note", p.name), kvdb.req.body)
    kvdb.respond(204)
  end,
  ["GET /:tenant/notes"] = function(p)
    local key, notes = enter(p.tenant), kvdb.json.array({})
    for _, pair in kvdb.list(key("note", ""), {values = true, limit = NOTES_MAX}) do
      table.insert(notes, pair[2])
    end
    return notes
  end,
})
