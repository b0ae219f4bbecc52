-- A write that reads one header by its name, so that a retry may change the others.
local _, count = kvdb.incr("count")
kvdb.respond(201, {count = count, user = kvdb.req.headers["x-user"]})
