-- Gets the final response to a payment. Its writes commit once, however often the request was sent.
local bookings = require("./bookings")

local slot, response = kvdb.job.args.slot, kvdb.job.response
local booking: bookings.Booking = kvdb.json.get(slot)

if response.status == 402 then
	booking.state = "declined"
elseif response.status >= 200 and response.status < 300 then
	booking.state = "booked"
	-- A time in the past means now.
	kvdb.schedule("remind", { slot = slot }, { at = booking.start - bookings.HOUR_MS, id = bookings.reminder(slot) })
else
	-- The card may have been charged, so the slot stays held, and the failed job shows why.
	error(`the payment for {slot} is unclear: {response.error}`)
end
kvdb.json.set(slot, booking)
