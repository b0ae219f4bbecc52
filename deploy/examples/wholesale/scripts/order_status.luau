-- Shows a customer's latest order.
local db = require("./db")

local input = kvdb.input({ w_id = db.ID, d_id = db.ID })
local customer = db.customer(input.w_id, input.d_id)
local orders = kvdb.index("orders_by_customer")
local order = orders:list({ input.w_id, input.d_id, customer.c_id }, { reverse = true, limit = 1 })[1]
if not order then
	kvdb.respond(404, { error = "the customer has no order" })
end

kvdb.respond(200, {
	c_first = customer.c_first,
	c_middle = customer.c_middle,
	c_last = customer.c_last,
	c_balance = customer.c_balance,
	order = order,
	lines = db.order_lines(input.w_id, input.d_id, order.o_id, order.o_id),
})
