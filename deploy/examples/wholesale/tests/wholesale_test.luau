-- Stores one district with four namesakes and two items. The rows have only the columns that the scripts use.
local function populate(t: KvdbTest)
	t:set(kvdb.key("warehouse", 1), { w_name = "North", w_tax = 0.15, w_ytd = 0 })
	t:set(kvdb.key("district", 1, 2), { d_name = "Docks", d_tax = 0.05, d_ytd = 0, d_next_o_id = 9 })
	for id, first in { "Dee", "Cal", "Ann", "Bob" } do
		t:set(kvdb.key("customer", 1, 2, id), {
			c_w_id = 1, c_d_id = 2, c_id = id, c_first = first, c_last = "Lee", c_credit = "BC", c_discount = 0.5,
			c_balance = 0, c_ytd_payment = 0, c_payment_cnt = 0, c_delivery_cnt = 0, c_data = string.rep("x", 500),
		})
	end
	for id = 1, 2 do
		t:set(kvdb.key("item", id), { i_price = 100 * id, i_data = "" })
		t:set(kvdb.key("stock", 1, id), { s_quantity = 20, s_ytd = 0, s_order_cnt = 0 })
	end
end

local function row(t: KvdbTest, ...: any): any
	return (kvdb.json.decode(t:get(kvdb.key(...)) :: string))
end

local function call(t: KvdbTest, script: string, input: any): any
	input.w_id, input.d_id = 1, 2
	return t:call(script, {}, { json = input, as = "anonymous" })
end

-- Orders five of each item for the first customer.
local function order(t: KvdbTest, items: { number }): any
	local lines = {}
	for number, item in items do
		lines[number] = { i_id = item, supply_w_id = 1, quantity = 5 }
	end
	return call(t, "new_order", { c_id = 1, lines = lines })
end

test("an order takes from the stock, which is refilled below ten", function(t)
	populate(t)
	t:eq(order(t, { 1, 1, 2 }).json.total, 1200)
	t:eq(row(t, "stock", 1, 1), { s_quantity = 10, s_ytd = 10, s_order_cnt = 2 })
	t:eq(call(t, "stock_level", { threshold = 15 }).json.low_stock, 1)
	t:eq(order(t, { 1 }).json.lines[1].s_quantity, 96)
end)

test("an unknown item rolls back the whole order", function(t)
	populate(t)
	t:eq(order(t, { 1, 3 }).json, { error = "no such item" })
	t:eq(t:list("order"), {})
	t:eq({ row(t, "stock", 1, 1).s_quantity, row(t, "district", 1, 2).d_next_o_id }, { 20, 9 })
end)

test("a payment by name goes to the second of four namesakes", function(t)
	populate(t)
	t:eq(call(t, "payment", { c_w_id = 1, c_d_id = 2, amount = 700 }).status, 400)
	t:eq(call(t, "payment", { c_w_id = 1, c_d_id = 2, amount = 700, c_last = "Lee" }).json.customer.c_first, "Bob")
	local bob = row(t, "customer", 1, 2, 4)
	t:eq({ bob.c_balance, #bob.c_data, row(t, "warehouse", 1).w_ytd, #t:list("history:") }, { -700, 500, 700, 1 })
end)

test("a delivery takes the oldest order, and skips districts without one", function(t)
	populate(t)
	order(t, { 1, 2 })
	order(t, { 2 })
	t:eq(call(t, "delivery", { carrier_id = 3 }).json.delivered, { { d_id = 2, o_id = 9 } })
	t:eq(t:list("new_order:"), { kvdb.key("new_order", 1, 2, 10) })
	local status = call(t, "order_status", { c_id = 1 }).json
	t:eq({ status.c_balance, status.order.o_id, #status.lines }, { 1500, 10, 1 })
end)
