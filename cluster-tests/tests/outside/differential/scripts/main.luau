-- The app: its routes respond with what they can see of the request.
local req, show = kvdb.req, require("show")
if req.path == "/call" then require("call") return end
if req.path == "/functions" then kvdb.respond(200, require("functions")(_G, "")) end

local function echo(parameters)
  if req.method ~= "GET" and req.method ~= "HEAD" and req.method ~= "OPTIONS" then
    kvdb.incr("page:" .. req.path)
  end
  local seen = {parameters = show(parameters), pairs = show(req), length = #req.headers, empty = not next(req.headers)}
  seen.encoded = show(kvdb.json.decode(kvdb.json.encode(req.headers) or "0"))
  seen.cloned = show(table.clone(req.headers))
  for _, name in {"method", "path", "raw_path", "query", "base", "body", "cookies"} do seen["kvdb.req." .. name] = show(req[name]) end
  return seen
end

local routes = {}
for _, method in {"GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"} do
  for _, path in {"/echo/:name", "/echo/@me", "/echo/:_/:_", "/echo/*rest"} do routes[`{method} {path}`] = echo end
  routes[method .. " /json"] = function() return show({req.json}) end
  routes[method .. " /form"] = function()
    return show({var = kvdb.var, values = kvdb.values and kvdb.values("a"), files = kvdb.files and kvdb.files("f")})
  end
end
routes["GET /writes/:name"] = function(parameters) return show({kvdb.incr("get:" .. parameters.name)}) end
kvdb.serve(routes)
