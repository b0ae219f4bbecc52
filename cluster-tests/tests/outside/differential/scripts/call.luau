-- Makes one generated call. After its output come a separator, its results, and its arguments as it left them.
local show = require("show")
local call = require("calls/" .. kvdb.var.module)[tonumber(kvdb.var.call)]
if kvdb.var.clock then kvdb.header["x-clock"] = os.time() end
math.randomseed(1)
local results, arguments = call()

local report = {arguments = show(arguments), results = kvdb.json.array({})}
for n = 1, results.n do report.results[n] = show(results[n]) end
if type(results[1]) == "function" then report.first_step = show({pcall(unpack(results))}) end
if kvdb.var.object then report.methods = require("functions")(results[1], kvdb.var.object .. ":") end
kvdb.print("\30", (assert(kvdb.json.encode(report))))
return true
