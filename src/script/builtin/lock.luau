-- A fair lock: a line of expiring keys `NAME@lock:TOKEN`, of which the first holds it. Each has `{"ttl", "value"}`.
--
-- A token is the revision at which its place was taken. Unlike a counter, that never expires, and rises across a restore.
local check = require("@kvdb/check")
local host = require("@kvdb/host")

local TTL_DEFAULT = 15
local VALUE_BYTES_MAX = 4096
local LOST = "the token does not hold the lock: it has expired, was released, or is still waiting"

type Options = { ttl: (number | string)?, value: string? }

local lock = {}

local function prefix(name: string): string
	return check.name(name) .. "@lock:"
end

local function key_of(name: string, token: number | string): string
	return prefix(name) .. kvdb.key(check.whole("token", token, 1, 2 ^ 53))
end

local function first_key(name: string): string?
	return kvdb.list(prefix(name), { limit = 1 })[1]
end

-- Returns true if the place holds the lock.
local function store(name: string, key: string, ttl: number | string, value: string): boolean
	local seconds = check.ttl(ttl)
	kvdb.json.set(key, { ttl = seconds, value = value }, { ttl = seconds })
	return first_key(name) == key
end

-- Takes a place in the line. Returns its token, and true if it holds the lock.
function lock.join(name: string, options: Options?): (number, boolean)
	local own, token = check.options(options, { "ttl", "value" }), host.revision()
	local key, value = key_of(name, token), own.value or ""
	if type(value) ~= "string" or #value > VALUE_BYTES_MAX or not utf8.len(value) then
		host.invalid(`the value of a lock is text of at most {VALUE_BYTES_MAX} bytes`)
	end
	-- Otherwise the new place would get ahead of the holder. An import gives a bucket new revisions.
	if kvdb.list(prefix(name), { start = key, limit = 1 })[1] then
		host.conflict("the lock has a place from this same call, or from a copied bucket: release it, or let it expire")
	end
	-- Fails now for a caller that could not release it.
	kvdb.get(key)
	kvdb.delete(key)
	return token, store(name, key, own.ttl or TTL_DEFAULT, value)
end

-- Returns the token, or nil if the lock is not free.
function lock.acquire(name: string, options: Options?): number?
	return if first_key(name) then nil else (lock.join(name, options))
end

-- Restarts the TTL of a place, and returns true if it holds the lock.
function lock.renew(name: string, token: number | string, options: Options?): boolean
	local key, ttl = key_of(name, token), check.options(options, { "ttl" }).ttl
	local place = kvdb.json.get(key) or host.conflict("the token has expired or was released: acquire the lock again")
	return store(name, key, ttl or place.ttl, place.value)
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
