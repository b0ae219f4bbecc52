-- Books a customer's payment at a district, which need not be the customer's own.
local db = require("./db")

local input = kvdb.input({
	w_id = db.ID,
	d_id = db.ID,
	c_w_id = db.ID,
	c_d_id = db.ID,
	amount = { "integer", min = 100, max = 500000 },
})

local warehouse, warehouse_key = db.row("warehouse", input.w_id)
warehouse.w_ytd += input.amount
kvdb.json.set(warehouse_key, warehouse)

local district, district_key = db.row("district", input.w_id, input.d_id)
district.d_ytd += input.amount
kvdb.json.set(district_key, district)

local customer, customer_key = db.customer(input.c_w_id, input.c_d_id)
local has_bad_credit = customer.c_credit == "BC"
customer.c_balance -= input.amount
customer.c_ytd_payment += input.amount
customer.c_payment_cnt += 1
if has_bad_credit then
	local note = `{customer.c_id} {input.c_d_id} {input.c_w_id} {input.d_id} {input.w_id} {input.amount} `
	customer.c_data = string.sub(note .. customer.c_data, 1, 500)
end
kvdb.json.set(customer_key, customer)

-- The history has no primary key, so the customer's count of payments makes the key unique.
kvdb.json.set(kvdb.key("history", input.c_w_id, input.c_d_id, customer.c_id, customer.c_payment_cnt), {
	h_c_w_id = input.c_w_id,
	h_c_d_id = input.c_d_id,
	h_c_id = customer.c_id,
	h_w_id = input.w_id,
	h_d_id = input.d_id,
	h_date = kvdb.now(),
	h_amount = input.amount,
	h_data = `{warehouse.w_name}    {district.d_name}`,
})

customer.c_data = if has_bad_credit then string.sub(customer.c_data, 1, 200) else nil
kvdb.respond(200, { warehouse = warehouse, district = district, customer = customer, h_date = kvdb.now() })
