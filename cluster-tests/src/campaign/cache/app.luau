-- The app of the workload. `model.rs` predicts its pages. Each reads as little as it can, so that other writes leave it cached.
local function show(text, times)
	local page = times or {}
	page.text = `{require("release")}: {text or ""}`
	kvdb.print(kvdb.json.encode(page))
end

kvdb.serve({
	["GET /page/user"] = function()
		local user = kvdb.req.cookies.sid or kvdb.req.headers.authorization
		show((kvdb.get(`session:{user}`)))
	end,
	["GET /page/list"] = function()
		local values = {}
		for _, pair in ipairs(kvdb.list("item:", { values = true, limit = 2 })) do
			table.insert(values, pair[2])
		end
		show(table.concat(values, " "))
	end,
	["GET /page/clock"] = function()
		show(nil, { before = (os.time() + 1) * 1000 })
	end,
	["GET /page/lease"] = function()
		local holder, info = kvdb.get("expiring")
		if holder then
			show(holder, { before = info.expires_at - (info.ttl - 1) * 1000 })
		else
			show((kvdb.get("lease")), { reached = tonumber(kvdb.get("expires_at") or 0) })
		end
	end,
	-- Applies each step once, however often and late it arrives. Responds with a time that the bucket has reached.
	["POST /step"] = function()
		local step, key = tonumber(kvdb.var.step), kvdb.var.key
		if step > tonumber(kvdb.get("step") or 0) then
			assert(not kvdb.set("step", step))
			assert(not kvdb.set("time", kvdb.now()))
			assert(not if kvdb.var.set == "true" then kvdb.set(key, step) else kvdb.delete(key))
			if key == "lease" then
				assert(not kvdb.set("expiring", step, { ttl = 2 }))
				local _, info = kvdb.get("expiring")
				assert(not kvdb.set("expires_at", info.expires_at))
			end
		end
		kvdb.print((kvdb.get("time")))
	end,
})
