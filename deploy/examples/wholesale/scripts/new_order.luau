-- Enters an order, and takes its items from the stock. An unknown item rolls back the whole order.
local db = require("./db")

local input = kvdb.input({ w_id = db.ID, d_id = db.ID, c_id = db.ID, lines = { "list", min = 1, max = db.LINES_MAX } })
local w_id, d_id = input.w_id, input.d_id
local warehouse = db.row("warehouse", w_id)
local customer = db.row("customer", w_id, d_id, input.c_id)
local district, district_key = db.row("district", w_id, d_id)
local o_id = district.d_next_o_id
district.d_next_o_id += 1
kvdb.json.set(district_key, district)

local lines, sum, all_local = {}, 0, 1
for number, wanted in ipairs(input.lines) do
	local line = kvdb.input({ i_id = db.ID, supply_w_id = db.ID, quantity = { "integer", min = 1, max = 10 } }, wanted)
	local item = db.row("item", line.i_id)
	local stock, stock_key = db.row("stock", line.supply_w_id, line.i_id)
	stock.s_quantity -= line.quantity
	if stock.s_quantity < 10 then
		stock.s_quantity += 91
	end
	stock.s_ytd += line.quantity
	stock.s_order_cnt += 1
	if line.supply_w_id ~= w_id then
		stock.s_remote_cnt += 1
		all_local = 0
	end
	kvdb.json.set(stock_key, stock)

	local amount = line.quantity * item.i_price
	sum += amount
	kvdb.json.set(kvdb.key("order_line", w_id, d_id, o_id, number), {
		ol_w_id = w_id,
		ol_d_id = d_id,
		ol_o_id = o_id,
		ol_number = number,
		ol_i_id = line.i_id,
		ol_supply_w_id = line.supply_w_id,
		ol_delivery_d = kvdb.json.null,
		ol_quantity = line.quantity,
		ol_amount = amount,
		ol_dist_info = stock[string.format("s_dist_%02d", d_id)],
	})
	local is_brand = item.i_data:find("ORIGINAL", 1, true) and stock.s_data:find("ORIGINAL", 1, true)
	lines[number] = {
		i_name = item.i_name,
		i_price = item.i_price,
		s_quantity = stock.s_quantity,
		brand_generic = if is_brand then "B" else "G",
		ol_amount = amount,
	}
end

kvdb.json.set(kvdb.key("orders", w_id, d_id, o_id), {
	o_w_id = w_id,
	o_d_id = d_id,
	o_id = o_id,
	o_c_id = input.c_id,
	o_entry_d = kvdb.now(),
	o_carrier_id = kvdb.json.null,
	o_ol_cnt = #lines,
	o_all_local = all_local,
})
kvdb.json.set(kvdb.key("new_order", w_id, d_id, o_id), { no_w_id = w_id, no_d_id = d_id, no_o_id = o_id })

kvdb.respond(200, {
	o_id = o_id,
	o_entry_d = kvdb.now(),
	c_last = customer.c_last,
	c_credit = customer.c_credit,
	c_discount = customer.c_discount,
	w_tax = warehouse.w_tax,
	d_tax = district.d_tax,
	total = math.round(sum * (1 - customer.c_discount) * (1 + warehouse.w_tax + district.d_tax)),
	lines = lines,
})
