-- A rate limit as a token bucket. The key `NAME@limit:PERIOD` has the amount in use at a time, and expires when that reaches zero.
local check = require("@kvdb/check")
local host = require("@kvdb/host")

local LIMIT_MAX = 1e9
-- Keeps the rounding of floats from denying a call that has waited exactly as long as it was told.
local SLACK = 1e-6

local limit = {}

-- Returns whether the call is allowed, the amount that remains, and the seconds until a denied call would be allowed.
function limit.take(name: string, options: { [string]: number | string }): (boolean, number, number)
	local own = check.options(options, { "limit", "per", "cost" })
	local size = check.whole("limit", own.limit, 1, LIMIT_MAX)
	local cost = check.whole("cost", own.cost or 1, 0, size)
	local period = check.milliseconds("per", own.per, 0.001)
	-- In a shared key, a limit per second would refill a limit per hour.
	local key, now, ms_each = `{check.name(name)}@limit:{period}`, host.now(), period / size

	local last = kvdb.json.get(key) or { used = 0, time = now }
	local used = math.clamp(last.used - math.max(now - last.time, 0) / ms_each, 0, size)
	local remaining = math.floor(size - used + SLACK)
	if cost > remaining then
		return false, remaining, math.ceil((used + cost - size - SLACK / 2) * ms_each) / 1000
	end
	if cost > 0 then
		kvdb.json.set(key, { used = used + cost, time = now }, { ttl = math.ceil((used + cost) * ms_each / 1000) })
	end
	return true, remaining - cost, 0
end

return limit
