-- Fragments for memory.rs, separated by blank lines. `i` counts the rounds, `n` is a size from 1 to 199, and `keep`
-- keeps its arguments alive.

local t = {} for j = 1, n do t[j] = j end keep(t)

local t = {} for j = 1, n do t["k" .. j] = j end keep(t)

local t = {} for j = n, 1, -1 do t[j] = {} end keep(t)

for _ = 1, 8 do local t = table.create(3 * n) for j = 1, n do t[j] = j end t.name = "x" keep(t) end

local t = table.create(n, 1) for j = 2, n - 1 do t[j] = nil end for j = 1, n do t[j + 0.5] = j end keep(t)

local t = { a = 1, b = 2 } for j = 1, n do table.insert(t, 1, j) end table.remove(t, 1)
keep(table.freeze(table.clone(t)), table.move(t, 1, n, 2, { 0 })) table.clear(t)

local weak = setmetatable({}, { __mode = "ks" }) for j = 1, n do weak[{}] = j end keep(weak)

keep(table.pack(table.unpack(table.create(n * 5, "x"))), select("#", ("x"):rep(n):byte(1, -1)))

local s = "" for j = 1, n do s ..= i end keep(s, s:upper(), s:reverse(), s:sub(2), s:rep(9), `{s}-{n}`)

keep(string.format("%5d %q %s %s", i, ("\n"):rep(n * 4), {}, n / 7), utf8.char(n, 0x1F30D), os.date("%F %V", i * 86400), os.date("*t"))

local s = (i .. " word,"):rep(n)
keep(s:split(","), s:match("(%d+) (.*)"), s:gsub("%a+", "%0%0"), s:gsub("%a", { w = "vv" }), s:gsub("%d", tostring))
for a, b in s:gmatch("(%d+) (%a+)") do keep(a .. b) end

keep(("ab"):rep(n * 20):find(("ab"):rep(n) .. "c", 1, true))

local t = {} for j = 1, n do t[j] = tostring(math.random(1000)) end
table.sort(t) table.sort(t, function(a, b) return a .. i > b .. i end) keep(table.concat(t, ", "))

local order = { __lt = function(a, b) keep(a[1] .. b[1]) return a[1] < b[1] end }
local t = {} for j = 1, 9 do t[j] = setmetatable({ j * n % 7 }, order) end table.sort(t)

local function deep(d) if d == 0 then return {} end local v = deep(d - 1) return function() return v, d end end keep(deep(n))

local function deep(d) if d == 0 then coroutine.yield({}) else deep(d - 1) end end
local co = coroutine.create(deep) keep(co, assert(coroutine.resume(co, n)))
if i % 2 == 0 then assert(coroutine.close(co)) end

local next = coroutine.wrap(function(...) assert(pcall(coroutine.yield, ...)) return {} end)
keep(next(table.unpack(table.create(n, "x")))) keep(next())

local o = setmetatable({}, {
	__index = function(_, k) return k:rep(n) end,
	__newindex = function(t, k, v) rawset(t, k, { v }) end,
	__concat = function() return table.create(n, 0) end,
	__call = function(_, ...) return { ... } end,
	__iter = function() return ipairs(table.create(n, 0)) end,
})
for j in o do o[j] = j end keep(o, o.field, o .. "x", o(1, 2))

keep(select(2, pcall(error, ("e" .. i):rep(n))), select(2, pcall(error, { n })), xpcall(error, function(e) return e .. i end, "e"))

keep((pcall(function() kvdb.gett("k") end)), (pcall(kvdb.get, {})), (pcall(require, "failing")), (pcall(require, "none")))

keep(require("m"))

local t = {} for j = 1, n do t[j] = { id = j, tags = { "a" .. j }, none = kvdb.json.null } end
keep(kvdb.json.decode(kvdb.json.encode(t))) keep(kvdb.json.decode("[1,"))
keep(kvdb.json.encode(kvdb.json.decode(`\{"a":[{("9007199254740993,"):rep(n)}1.5],"\\u00e9{i}":\{}}`)))

keep(kvdb.json.encode(kvdb.json.decode(("["):rep(n // 3 + 1) .. ("]"):rep(n // 3 + 1))))

local big = kvdb.json.decode(kvdb.get("big"))
for j = 1, n do keep(big + j * i) end
keep(big .. i, -big, kvdb.compare(big, n), kvdb.int64(tostring(big)), (kvdb.muldiv(big, n, n + 1)), string.format("%d", big), table.concat({ big, i }), math.max(big, 1))

kvdb.set("a" .. i, ("v"):rep(n * 30) .. i, { ttl = 60 }) keep(kvdb.get("a" .. i)) keep(kvdb.get("large"))
keep(select(3, kvdb.get(""))) keep(kvdb.get(i), kvdb.get("none"), kvdb.set(i, i, { type = "a/b" }))
keep(kvdb.set("k", "w", { if_absent = true }), kvdb.incr("k", 1), kvdb.incr("big", i), kvdb.delete("a" .. i - 2))
keep(kvdb.expire("k", 0.5), kvdb.json.or_nil(nil), kvdb.json.or_nil(i), string.unpack("i8", string.pack("i8", "9007199254740993")))

for j = 1, 5 do kvdb.set(`l{i}-{j}`, j) end keep(kvdb.list("", { limit = n, values = i % 2 == 0 }))

local s = (i .. "x"):rep(n * 9)
keep(kvdb.base64.decode(kvdb.base64.encode(s)), kvdb.sha256(s), kvdb.hmac("key", s), kvdb.uuid(), kvdb.now())

kvdb.scope.permissions = kvdb.scope.permissions
keep(kvdb.scope.prefix, kvdb.access_token({ prefix = "p" .. i, permissions = { "read" }, ttl = n }))

kvdb.header["x-a"] = ("h"):rep(n) .. i keep(kvdb.header["x-a"], kvdb.var.long, kvdb.req.headers, kvdb.req.json)

local _, info = kvdb.get("k") local args = table.create(n * i, info)
kvdb.print(i / 3, unpack(args)) kvdb.say(unpack(args)) kvdb.log(i, unpack(args)) print({}, unpack(args))

local s = ("<é " .. i):rep(n)
keep(kvdb.url.decode(kvdb.url.encode(s)), kvdb.hex.decode(kvdb.hex.encode(s)), kvdb.hex.decode("x"))
keep(kvdb.html.escape(s), kvdb.base64.encode_url(s), kvdb.equal(s, s))

local key = kvdb.key("r", i, (":"):rep(n))
kvdb.json.set(key, { kvdb.json.array({}), table.create(n, key) }, { ttl = n }) keep(kvdb.json.get(key))
keep(kvdb.json.list(key)) keep(kvdb.key_parts(key))

kvdb.serve({ ["POST /:first/*rest"] = function(p) keep(p, p.rest) end, ["GET /" .. i] = keep })

kvdb.cookie("c", ("c"):rep(n) .. i) keep(kvdb.req.cookies, kvdb.secret("S"), kvdb.password.verify("p", nil))
keep(pcall(function() kvdb.watch("k") end)) keep(pcall(function() kvdb.live() end))

local text = ("j"):rep(n) .. i
keep(pcall(function() return kvdb.schedule("s", { text }, { id = "j", queue = text }) end))
keep(pcall(function() return kvdb.send("e", { json = { text }, query = { q = text } }) end))
keep(pcall(function() return kvdb.cancel("j") end))

local index = kvdb.index("i") kvdb.json.set("x:" .. i, { e = ("É"):rep(n) .. i, list = table.create(n, i) })
local page = index:list({}, { limit = 3 }) keep(page, page.keys, page.cursor, kvdb.json.encode(index:list("none")))
keep(index:count(), index:rank("x:1"), index:get(kvdb.fold(("É"):rep(n) .. i)))
keep(kvdb.duplicate(kvdb.set("x:other", kvdb.get("x:" .. i))))

local token = kvdb.jwt.sign({ sub = ("s"):rep(n) .. i }, { algorithm = "HS256", key = "k", ttl = 9 })
keep(kvdb.jwt.verify(token, { algorithm = "HS256", key = "k", issuer = false, audience = false }))
keep(kvdb.ed25519.verify(("k"):rep(32), token, token), kvdb.values("long"), kvdb.files("long"))
keep(kvdb.input({ a = { "string", pattern = ".+" }, b = "list?", c = { "integer", default = 1 } }, { a = token }).b)

local form = { a = { kvdb.secret_reference("S"), ("f"):rep(n) .. i } }
keep(pcall(function() return kvdb.fetch("e", { form = form }) end))
keep(pcall(function() return kvdb.presign("e", { key = form.a[2] }) end))

keep(string.unpack("s4zI2", string.pack("s4zI2", ("p"):rep(n) .. i, "z" .. i, 7)))
keep(kvdb.json.encode(kvdb.json.decode('[{}, 18446744073709551557, {"n": 1' .. i .. ("7"):rep(30) .. "}]")))

keep(pcall(function()
	return kvdb.changes()
end))
