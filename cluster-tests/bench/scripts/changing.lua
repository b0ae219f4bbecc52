-- Does the work of library.lua, but changes the library in every call, so that no node can keep it.
local util = require("util")
local key = kvdb.var.id
util.last = key
local count = util.clamp(tonumber(kvdb.get(key) or 0) + 1, 0, 1e9)
assert(count > 0 and not kvdb.set(key, count))
kvdb.print(1)
