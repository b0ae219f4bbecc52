-- Each row is one JSON record. Its key is the name of its table, followed by the columns of its primary key.
local customers_by_name = kvdb.index("customers_by_name")

local db = { DISTRICTS = 10, LINES_MAX = 15, ID = { "integer", min = 1, max = 1e9 } }

-- Returns a row and its key. A missing row ends the call, which rolls back its writes.
function db.row(name: string, ...: number): (any, string)
	local key = kvdb.key(name, ...)
	local row = kvdb.json.get(key)
	if not row then
		kvdb.respond(404, { error = `no such {name}` })
	end
	return row, key
end

-- Returns the customer that the request names, and its key. Among namesakes, it takes the middle one by first name.
function db.customer(w_id: number, d_id: number): (any, string)
	local input = kvdb.input({ c_id = { "integer?", min = 1, max = 1e9 }, c_last = { "string?", max = 16 } })
	if input.c_id then
		return db.row("customer", w_id, d_id, input.c_id)
	elseif not input.c_last then
		kvdb.abort(400, "`c_id` or `c_last` is required")
	end
	local namesakes = customers_by_name:list({ w_id, d_id, input.c_last }, { limit = 1000 })
	if #namesakes == 0 then
		kvdb.respond(404, { error = "no such customer" })
	end
	local middle = math.ceil(#namesakes / 2)
	return namesakes[middle], namesakes.keys[middle]
end

-- Returns the lines of a district's orders from `first` to `last`.
function db.order_lines(w_id: number, d_id: number, first: number, last: number): { any }
	local found = kvdb.list(kvdb.key("order_line", w_id, d_id, ""), {
		start = kvdb.key("order_line", w_id, d_id, first),
		stop = kvdb.key("order_line", w_id, d_id, last + 1),
		values = true,
	})
	local lines = {}
	for number, pair in ipairs(found) do
		lines[number] = kvdb.json.decode(pair[2])
	end
	return lines
end

return db
