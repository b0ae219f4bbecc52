-- Reads two large values, which are rarely in the cache, and writes a small one.
local a, b = kvdb.get(kvdb.var.a), kvdb.get(kvdb.var.b)
assert(#a + #b == 8000 and not kvdb.set("last", kvdb.var.a))
kvdb.print(1)
