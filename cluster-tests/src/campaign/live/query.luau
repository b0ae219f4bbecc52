-- Every query of the workload, as a read-only script and as a route. `model.rs` predicts its responses.
kvdb.live()
local var, lane, n = kvdb.var, tonumber(kvdb.var.lane), tonumber(kvdb.var.n)
local is_reverse = var.reverse == "true"

local function score(number)
	local record = kvdb.json.get(`r:{lane}:{number}`)
	return if record then tostring(record.score) else "none"
end

-- One line for each key, so that events have several `data` lines.
local function page(keys, has_more)
	local lines = {}
	for _, key in ipairs(keys) do
		table.insert(lines, string.sub(key, -1))
	end
	table.insert(lines, if has_more then "more" else "end")
	return table.concat(lines, "\n")
end

if var.kind == "get" then
	kvdb.print(score(n))
elseif var.kind == "list" then
	local keys = assert(kvdb.list(`r:{lane}:`, { limit = n, reverse = is_reverse }))
	kvdb.print(page(keys, keys.more))
elseif var.kind == "page" then
	local keys = kvdb.index("by_score"):list(lane, { limit = n, reverse = is_reverse, values = false })
	kvdb.print(page(keys, keys.cursor))
elseif var.kind == "count" then
	kvdb.print(kvdb.index("by_score"):count(lane, { start = n }))
elseif var.kind == "pointer" then
	local target = kvdb.get(`pointer:{lane}`)
	kvdb.print(if target then `{target}: {score(target)}` else "none")
elseif var.kind == "lease" then
	kvdb.print(kvdb.get(`lease:{lane}`) or "none")
elseif var.kind == "slow" then
	local scores, sum = {}, 0
	for number = 0, n - 1 do
		table.insert(scores, score(number))
	end
	-- Takes about as long as a few commits.
	for turn = 1, 300000 do
		sum = (sum * 31 + turn) % 1000003
	end
	kvdb.print(table.concat(scores, " "))
elseif var.kind == "user" then
	local user = kvdb.req.cookies.session
	if not user or not kvdb.get(`session:{lane}:{user}`) then
		kvdb.respond(401)
	end
	kvdb.print(`{user}: {score(user)}`)
end
