local order = kvdb.input({
  buyer = {"string", max = 100},
  seats = {"list", min = 1, max = 10, of = {"integer", min = 1, max = 500}},
})
for _, seat in order.seats do
  local key = kvdb.key("seat", seat)
  if kvdb.get(key) then kvdb.abort(409, `seat {seat} is taken`) end
  kvdb.json.set(key, {buyer = order.buyer})
end
