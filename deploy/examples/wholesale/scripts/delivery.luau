-- Delivers the oldest open order of each district of a warehouse, and charges its customer.
local db = require("./db")

local input = kvdb.input({ w_id = db.ID, carrier_id = { "integer", min = 1, max = 10 } })
local w_id, delivered = input.w_id, {}

for d_id = 1, db.DISTRICTS do
	local oldest = kvdb.list(kvdb.key("new_order", w_id, d_id, ""), { limit = 1, values = true })[1]
	if not oldest then
		continue
	end
	local o_id = kvdb.json.decode(oldest[2]).no_o_id
	kvdb.delete(oldest[1])

	local order, order_key = db.row("orders", w_id, d_id, o_id)
	order.o_carrier_id = input.carrier_id
	kvdb.json.set(order_key, order)

	local customer, customer_key = db.row("customer", w_id, d_id, order.o_c_id)
	for _, line in db.order_lines(w_id, d_id, o_id, o_id) do
		line.ol_delivery_d = kvdb.now()
		kvdb.json.set(kvdb.key("order_line", w_id, d_id, o_id, line.ol_number), line)
		customer.c_balance += line.ol_amount
	end
	customer.c_delivery_cnt += 1
	kvdb.json.set(customer_key, customer)
	table.insert(delivered, { d_id = d_id, o_id = o_id })
end

kvdb.respond(200, { delivered = kvdb.json.array(delivered) })
