-- The core protocol of tus 1.0 and its creation extension (https://tus.io/protocols/resumable-upload).
local VERSION = "1.0.0"

local function find(id) return kvdb.json.get(kvdb.key("upload", id)) or kvdb.respond(404) end

kvdb.header["tus-resumable"] = VERSION
if kvdb.req.method ~= "GET" and kvdb.req.headers["tus-resumable"] ~= VERSION then
  kvdb.header["tus-version"] = VERSION
  kvdb.respond(412)
end

kvdb.serve({
  ["POST /files"] = function()
    local id, length = kvdb.uuid(), tonumber(kvdb.req.headers["upload-length"]) or kvdb.respond(400)
    kvdb.json.set(kvdb.key("upload", id), {offset = 0, length = length})
    kvdb.header.location = "/files/" .. id
    kvdb.respond(201)
  end,
  ["HEAD /files/:id"] = function(p)
    local upload = find(p.id)
    kvdb.header["upload-offset"] = upload.offset
    kvdb.header["upload-length"] = upload.length
    kvdb.header["cache-control"] = "no-store"
  end,
  ["PATCH /files/:id"] = function(p)
    local upload, chunk = find(p.id), kvdb.req.body
    if kvdb.req.headers["content-type"] ~= "application/offset+octet-stream" then kvdb.respond(415) end
    if tonumber(kvdb.req.headers["upload-offset"]) ~= upload.offset then kvdb.respond(409) end
    if upload.offset + #chunk > upload.length then kvdb.respond(413) end
    kvdb.set(kvdb.key("chunk", p.id, upload.offset), chunk)
    upload.offset += #chunk
    kvdb.json.set(kvdb.key("upload", p.id), upload)
    kvdb.header["upload-offset"] = upload.offset
    kvdb.respond(204)
  end,
  -- Not part of tus. The whole file may be larger than a response can be, so this returns the chunk at an offset.
  ["GET /files/:id/:offset"] = function(p)
    kvdb.header["content-type"] = "application/octet-stream"
    kvdb.print(kvdb.get(kvdb.key("chunk", p.id, tonumber(p.offset) or 0)) or kvdb.respond(404))
  end,
})
