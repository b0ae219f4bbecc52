-- IDs and timestamps.
local store = {}

function store.next_id(kind: string): number
	local _, id = kvdb.incr(kvdb.key("last", kind))
	return id
end

function store.timestamp(): string
	return os.date("!%Y-%m-%dT%H:%M:%S") .. string.format(".%03dZ", kvdb.now() % 1000)
end

return store
