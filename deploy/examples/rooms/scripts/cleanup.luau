-- Deletes past bookings each night; see app.toml.
local bookings = require("./bookings")

local past = kvdb.list(bookings.PREFIX, {
	after = kvdb.job.args and kvdb.job.args.after,
	stop = bookings.key(kvdb.now() - bookings.HOUR_MS, ""),
	limit = 100,
})
for _, slot in ipairs(past) do
	-- A held slot still has a payment to settle.
	if kvdb.json.get(slot).state ~= "held" then
		kvdb.delete(slot)
	end
end
-- One job for each page keeps the transactions short.
if past.more then
	kvdb.schedule("cleanup", { after = past.more })
end
