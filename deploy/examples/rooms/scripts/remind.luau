-- Runs an hour before a booking, unless that was cancelled.
local bookings = require("./bookings")

local booking: bookings.Booking? = kvdb.json.get(kvdb.job.args.slot)

-- A job can be late, for example after a pause.
if booking and booking.start > kvdb.now() then
	local time = os.date("!%H:%M", booking.start // 1000)
	kvdb.send("mail", { json = { to = booking.email, text = `The {booking.room} room is yours at {time} UTC.` } })
end
