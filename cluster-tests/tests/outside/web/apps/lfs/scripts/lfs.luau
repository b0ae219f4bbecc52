-- The batch API of Git LFS (https://github.com/git-lfs/git-lfs/blob/main/docs/api/batch.md), without authentication.
local function actions(operation, object)
  local is_stored = kvdb.get(kvdb.key("object", object.oid)) ~= nil
  if operation == "download" then
    if not is_stored then return nil, {code = 404, message = "no such object"} end
    return {download = {href = kvdb.presign("objects", {key = object.oid})}}
  end
  if is_stored then return nil end
  return {
    upload = {href = kvdb.presign("objects", {method = "PUT", key = object.oid, size = object.size})},
    verify = {href = kvdb.req.base .. "/verify"},
  }
end

kvdb.header["content-type"] = "application/vnd.git-lfs+json"

kvdb.serve({
  ["POST /objects/batch"] = function()
    local batch = kvdb.req.json
    for _, object in batch.objects do
      object.authenticated = true
      object.actions, object.error = actions(batch.operation, object)
    end
    return {transfer = "basic", objects = batch.objects}
  end,
  ["POST /verify"] = function()
    local object = kvdb.req.json
    local stored = kvdb.fetch("objects", {method = "HEAD", path = "/" .. object.oid})
    if stored.status ~= 200 or tonumber(stored.headers["content-length"]) ~= object.size then
      kvdb.respond(404, {message = "the object was not uploaded"})
    end
    kvdb.set(kvdb.key("object", object.oid), object.size)
  end,
  -- Not part of Git LFS. Lets tests choose the options.
  ["POST /presign"] = function() kvdb.print(kvdb.presign("objects", kvdb.req.json)) end,
})
