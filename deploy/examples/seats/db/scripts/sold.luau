local sales = kvdb.json.list("seat:")
for index, sale in sales do
  local _, seat = kvdb.key_parts(sales.keys[index])
  sale.seat = seat
end
kvdb.respond(200, sales)
