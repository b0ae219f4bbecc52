-- Counts the different items in a district's last 20 orders whose stock is below a threshold.
local db = require("./db")

local input = kvdb.input({ w_id = db.ID, d_id = db.ID, threshold = { "integer", min = 10, max = 20 } })
local next_id = db.row("district", input.w_id, input.d_id).d_next_o_id

local seen, low_stock = {}, 0
for _, line in db.order_lines(input.w_id, input.d_id, math.max(next_id - 20, 0), next_id - 1) do
	if not seen[line.ol_i_id] then
		seen[line.ol_i_id] = true
		if db.row("stock", input.w_id, line.ol_i_id).s_quantity < input.threshold then
			low_stock += 1
		end
	end
end

kvdb.respond(200, { low_stock = low_stock })
