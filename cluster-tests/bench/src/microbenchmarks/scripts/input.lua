-- Stores the parameters of a transfer, which it declares.
local input = kvdb.input({from = "string", to = "string", amount = {"integer", min = 1, max = 1000}})
kvdb.set(input.from .. input.to, input.amount)
