-- A fair lock: a line of expiring keys `NAME@lock:TOKEN`, of which the first holds it. Each has its `Place`.
--
-- A token is the revision at which its place was taken. Unlike a counter, that never expires, and rises across a restore.
local check = require("@kvdb/check")
local host = require("@kvdb/host")

local TTL_DEFAULT = 15
local VALUE_BYTES_MAX = 4096
-- A place that a node keeps for a waiting client expires after at most this, in case the client has gone.
local ATTENDED_TTL_MAX = 15
local LOST = "the token does not hold the lock: it has expired, was released, or is still waiting"

type Options = { ttl: (number | string)?, value: string? }
type Place = { ttl: number, value: string, attended: boolean? }

local lock = {}

local function prefix(name: string): string
	return check.name(name) .. "@lock:"
end

local function key_of(name: string, token: number | string): string
	return prefix(name) .. kvdb.key(check.whole("token", token, 1, 2 ^ 53 - 1))
end

local function first_key(name: string): string?
	return kvdb.list(prefix(name), { limit = 1 })[1]
end

-- Returns true if the place holds the lock.
local function store(name: string, key: string, place: Place): boolean
	local first = first_key(name)
	local held = first == nil or first == key
	kvdb.json.set(key, place, { ttl = if place.attended and not held then math.min(place.ttl, ATTENDED_TTL_MAX) else place.ttl })
	return held
end

local function new_place(options: Options?): Place
	local own = check.options(options, { "ttl", "value" })
	local value = own.value or ""
	if type(value) ~= "string" or #value > VALUE_BYTES_MAX or not utf8.len(value) then
		host.invalid(`the value of a lock is text of at most {VALUE_BYTES_MAX} bytes`)
	end
	return { ttl = check.ttl(own.ttl or TTL_DEFAULT), value = value }
end

local function join(name: string, place: Place): (number, boolean)
	local token = host.revision()
	local key = key_of(name, token)
	-- Otherwise the new place would get ahead of the holder. An import gives a bucket new revisions.
	if kvdb.list(prefix(name), { start = key, limit = 1 })[1] then
		host.conflict("the lock has a place from this same call, or from a copied bucket: release it, or let it expire")
	end
	-- Fails now for a caller that could not release it.
	kvdb.get(key)
	kvdb.delete(key)
	return token, store(name, key, place)
end

-- Takes a place in the line. Returns its token, and true if it holds the lock.
function lock.join(name: string, options: Options?): (number, boolean)
	return join(name, new_place(options))
end

-- The same for a client for which a node waits. Only `http.luau` uses it.
function lock._attend(name: string, options: Options?): (number, boolean)
	local place = new_place(options)
	place.attended = true
	return join(name, place)
end

-- Returns the token, or nil if the lock is not free.
function lock.acquire(name: string, options: Options?): number?
	local place = new_place(options)
	return if first_key(name) then nil else (join(name, place))
end

-- Restarts the TTL of a place, and returns true if it holds the lock.
function lock.renew(name: string, token: number | string, options: Options?): boolean
	local key, ttl = key_of(name, token), check.options(options, { "ttl" }).ttl
	local place = kvdb.json.get(key) or host.conflict("the token has expired or was released: acquire the lock again, without reusing an idempotency key")
	place.ttl = check.ttl(ttl or place.ttl)
	return store(name, key, place)
end

-- Returns false if the place was already gone.
function lock.release(name: string, token: number | string): boolean
	local key = key_of(name, token)
	local exists = kvdb.get(key) ~= nil
	kvdb.delete(key)
	return exists
end

-- Fails the call unless the token holds the lock, so that its writes commit only under the lock.
function lock.check(name: string, token: number | string)
	if first_key(name) ~= key_of(name, token) then
		host.conflict(LOST)
	end
end

-- Returns the holder's token and value.
function lock.holder(name: string): (number?, string?)
	local key = first_key(name)
	if not key then
		return nil
	end
	return tonumber(key:sub(#prefix(name) + 1)), kvdb.json.get(key).value
end

return lock
