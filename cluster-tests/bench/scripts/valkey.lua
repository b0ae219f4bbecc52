-- Defines a Valkey function for each script here. The benchmark puts util.lua in front, as the body of `load_util`.
local util

server.register_function("library", function(keys)
  -- Valkey hides the standard library while it loads functions, so the first call evaluates ours.
  util = util or load_util()
  assert(util.clamp(server.call("INCRBY", keys[1], 1), 0, 1e9) > 0)
  return 1
end)

server.register_function("record", function(keys)
  local product = cjson.decode(server.call("GET", keys[1]) or server.call("GET", "template"))
  product.stock, product.sold = product.stock - 1, product.sold + 1
  assert(product.stock + product.sold == 1000000 and #product.variants == 10)
  server.call("SET", keys[1], cjson.encode(product))
  return 1
end)

server.register_function("reads", function(keys)
  local first, names, total = tonumber(keys[1]:sub(-4)), {}, 0
  for number = 1, 50 do
    names[number] = "price:" .. (first + number - 1)
  end
  for _, price in ipairs(server.call("MGET", unpack(names))) do
    total = total + tonumber(price)
  end
  assert(total == 50 * first + 1225 and server.call("SET", keys[1], total))
  return 1
end)

server.register_function("loop", function(keys)
  local hash = 0
  for step = 1, 3000 do
    hash = (hash * 31 + step) % 1000003
  end
  assert(hash == 842481 and server.call("SET", keys[1], hash))
  return 1
end)

server.register_function("fill", function(_, args)
  for item = 0, 9999 + 49 do
    server.call("SET", "price:" .. item, item)
  end
  server.call("SET", "template", args[1])
  return 1
end)
