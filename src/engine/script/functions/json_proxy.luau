-- The behaviour of the proxies that `json_proxy.rs` describes. It runs once in a new machine.
local host = ...
local STATE, detour, bind, reject_copy = host.state, host.detour, host.bind, host.reject_copy
local next, rawget, rawlen, type = next, rawget, rawlen, type
local abs, clone, find, format = math.abs, table.clone, string.find, string.format

-- These are the positions in a proxy's state. READ is shared by the whole call, and maps a float to the long integer
-- that the script has read as that float, or to false if it has read several. It maps a text to true once that has
-- been written back to its own field, so that a loop over similar IDs sees no conflict.
local FIELDS, TEXTS, READ, METATABLE, IS_ALL_READ = 1, 2, 4, 5, 6

local function state_of(value)
	return type(value) == "table" and rawget(value, STATE)
end

local function note_text(read, float, text)
	local known = read[float]
	read[float], read[text] = (known == nil or known == text or read[known] == true) and text, nil
end

local function note_read(state, key)
	local text, float = state[TEXTS][key], rawget(state[FIELDS], key)
	if text and type(float) == "number" and abs(float) >= 2 ^ 53 then
		note_text(state[READ], float, text)
	end
end

-- Returns the real table, for code that may read any of its fields.
local function all_fields(state)
	if not state[IS_ALL_READ] then
		state[IS_ALL_READ] = true
		for key in next, state[TEXTS] do
			note_read(state, key)
		end
	end
	return state[FIELDS]
end

-- An assigned field loses its original digits. But an ID that looks like the old one has probably been copied from
-- what the script has read, and rounding it would name somebody else.
local function note_assignment(state, key, value)
	if state[TEXTS][key] then
		local copied = if value == rawget(state[FIELDS], key) then state[READ][value] else nil
		if copied == false or (copied and find(copied, "^-?%d+$") and copied ~= format("%.0f", value)) then
			reject_copy()
		end
		if copied == state[TEXTS][key] then
			state[READ][copied] = true
		end
		state[TEXTS][key] = copied
	end
end

-- Returns a metamethod that the script has set.
local function own(state, name)
	return state[METATABLE] and rawget(state[METATABLE], name)
end

local metatable = {}

function metatable.__index(proxy, key)
	local state = proxy[STATE]
	local value = if state[METATABLE] then rawget(state[FIELDS], key) else state[FIELDS][key]
	if value ~= nil then
		if type(value) == "number" and abs(value) >= 2 ^ 53 then
			note_read(state, key)
		end
		return value
	end
	local index = own(state, "__index")
	return if type(index) == "function" then index(proxy, key) else state[FIELDS][key]
end

function metatable.__newindex(proxy, key, value)
	local state = proxy[STATE]
	local assign = own(state, "__newindex")
	if type(assign) == "function" and rawget(state[FIELDS], key) == nil then
		assign(proxy, key, value)
	else
		note_assignment(state, key, value)
		state[FIELDS][key] = value
	end
end

function metatable.__len(proxy)
	return rawlen(proxy[STATE][FIELDS])
end

function metatable.__iter(proxy)
	return next, all_fields(proxy[STATE])
end

-- Each of these functions ignores metatables. If it is given a proxy, its replacement runs instead.
local function replace(library, names, replacement)
	for _, name in names do
		local original = library[name]
		library[name] = detour(original, function(first, ...)
			local state = state_of(first)
			if state or name == "move" then
				return replacement(original, state, first, ...)
			end
			return original(first, ...)
		end)
	end
end

local function read(original, state, _, ...)
	return original(all_fields(state), ...)
end
replace(_G, { "getmetatable", "ipairs", "next", "pairs", "rawget", "rawlen", "unpack" }, read)
replace(table, { "clone", "concat", "find", "foreach", "foreachi", "getn", "isfrozen", "maxn", "sort", "unpack" }, read)

replace(table, { "clear", "insert", "remove" }, function(original, state, _, ...)
	state[TEXTS] = {}
	return original(state[FIELDS], ...)
end)

replace(table, { "freeze" }, function(original, state, proxy)
	original(state[FIELDS])
	return proxy
end)

replace(table, { "move" }, function(original, state, from, first, last, to, into)
	into = if into == nil then from else into
	local target = state_of(into)
	original(if state then all_fields(state) else from, first, last, to, if target then target[FIELDS] else into)
	for index = to, if target then to + last - first else to - 1 do
		target[TEXTS][index] = nil
	end
	return into
end)

replace(_G, { "rawset" }, function(original, state, proxy, ...)
	note_assignment(state, ...)
	original(state[FIELDS], ...)
	return proxy
end)

replace(_G, { "setmetatable" }, function(original, state, proxy, ...)
	original(state[FIELDS], ...)
	state[METATABLE] = ...
	local merged = clone(metatable)
	for name, method in next, state[METATABLE] or {} do
		if name ~= "__index" and name ~= "__newindex" and name ~= "__mode" then
			merged[name] = method
		end
	end
	bind(proxy, merged)
	return proxy
end)

return table.freeze(metatable), note_text
