-- Validation of what clients send.
local input = {}

-- Returns a field that is UTF-8 and not blank, or responds with 422.
function input.text(name: string, length_max: number): string
	local text = kvdb.var[name] or ""
	if not string.find(text, "%S") or (utf8.len(text) or math.huge) > length_max then
		kvdb.respond(422, { error = `The {name} must have 1 to {length_max} characters.` })
	end
	return text
end

-- Reads the record whose key has these parts. A client can make them too long for a key, and then there is none.
function input.lookup(...: string): any
	local is_key, key = pcall(kvdb.key, ...)
	return if is_key then kvdb.json.get(key) else nil
end

return input
