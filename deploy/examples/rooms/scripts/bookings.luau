-- A slot is one room for one hour. Its key holds its latest booking.
export type Booking = {
	room: string,
	start: number,
	email: string,
	-- A hash of the guest's cookie.
	guest: string,
	-- Counts the bookings of this slot.
	number: number,
	state: "held" | "booked" | "declined" | "cancelled",
}

local bookings = { HOUR_MS = 3600000, PREFIX = kvdb.key("slot", "") }

-- The time comes first, so that past and future slots are ranges of keys.
function bookings.key(start: number, room: string): string
	return kvdb.key("slot", start, room)
end

-- The ID of a slot's reminder job.
function bookings.reminder(slot: string): string
	return `remind:{slot}`
end

return bookings
