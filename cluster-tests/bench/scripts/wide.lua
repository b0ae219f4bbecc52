-- Computes for some milliseconds between one read and ten more.
local sum = #kvdb.get(kvdb.var.a)
for step = 1, 150000 do
  sum += step % 3
end
local first = tonumber(kvdb.var.b:match("%d+"))
for step = 1, 10 do
  sum += #kvdb.get(string.format("bench:%08d", (first + step * 1999) % 24000))
end
kvdb.set("last", sum)
