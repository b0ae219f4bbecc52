-- Reads a cached key, and a random one in every fiftieth call.
local key = math.random(50) == 1 and kvdb.var.a or "bench:00000001"
kvdb.set("last", #kvdb.get(key))
