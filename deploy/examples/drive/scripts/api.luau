local SIZE_MAX = 500 * 1024 * 1024

local function find(id) return kvdb.json.get(kvdb.key("file", id)) or kvdb.respond(404) end

kvdb.serve({
  ["POST /files"] = function()
    local id, input = kvdb.uuid(), kvdb.input({name = "string", size = {"integer", min = 0, max = SIZE_MAX}})
    kvdb.json.set(kvdb.key("file", id), {name = input.name}, {ttl = 3600})
    -- Without a confirmation, the record expires after an hour, and this job deletes the object after a day.
    kvdb.send("files", {method = "DELETE", path = "/" .. id}, {delay = 86400, id = "discard:" .. id})
    return {id = id, url = kvdb.presign("files", {method = "PUT", key = id, size = input.size})}
  end,
  ["POST /files/:id/confirm"] = function(p)
    local file = find(p.id)
    if kvdb.fetch("files", {method = "HEAD", path = "/" .. p.id}).status ~= 200 then kvdb.respond(409) end
    kvdb.json.set(kvdb.key("file", p.id), {name = file.name, is_ready = true}, {ttl = 0})
    kvdb.cancel("discard:" .. p.id)
    kvdb.respond(204)
  end,
  ["GET /files/:id"] = function(p)
    local file = find(p.id)
    if not file.is_ready then kvdb.respond(404) end
    kvdb.redirect(kvdb.presign("files", {key = p.id, filename = file.name, ttl = 60}))
  end,
})
