-- IDs, timestamps, and sets of IDs, which serve as indexes.
local store = {}

function store.next_id(kind: string): number
	local _, id = kvdb.incr(kvdb.key("last", kind))
	return id
end

function store.timestamp(): string
	return os.date("!%Y-%m-%dT%H:%M:%S") .. string.format(".%03dZ", kvdb.now() % 1000)
end

function store.has(set: string, owner: string | number, id: number): boolean
	return kvdb.get(kvdb.key(set, owner, id)) ~= nil
end

function store.add(set: string, owner: string | number, id: number)
	kvdb.set(kvdb.key(set, owner, id), "")
end

function store.remove(set: string, owner: string | number, id: number)
	kvdb.delete(kvdb.key(set, owner, id))
end

-- Returns all IDs of a set, newest first. A call can read 200,000 keys; a larger site would keep counts, and page.
function store.members(set: string, owner: string | number): { number }
	local ids, prefix = {}, kvdb.key(set, owner, "")
	for _, key in kvdb.list(prefix, { reverse = true, limit = 200000 }) do
		table.insert(ids, tonumber(string.sub(key, #prefix + 1)) :: number)
	end
	return ids
end

return store
