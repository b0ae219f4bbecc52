-- Validation of requests, and errors in RealWorld's format.
local request = {}

function request.fail(status: number, message: string): never
	return kvdb.respond(status, { errors = { body = { message } } })
end

-- Returns the object under `name` in the JSON body.
function request.object(name: string): { [string]: any }
	local body = kvdb.req.json
	local object = type(body) == "table" and body[name]
	return if type(object) == "table" then object else request.fail(422, `{name} is missing`)
end

function request.required(object: { [any]: any }, field: string | number, bytes_max: number): string
	local text = object[field]
	if type(text) ~= "string" or text == "" or #text > bytes_max then
		request.fail(422, `{field} must be a text of 1 to {bytes_max} bytes`)
	end
	return text
end

function request.optional(object: { [string]: any }, field: string, bytes_max: number): string?
	return if object[field] == nil then nil else request.required(object, field, bytes_max)
end

-- Parses a whole number of a path or query.
function request.number(text: string?): number?
	return if text and #text < 16 and string.match(text, "^%d+$") then tonumber(text) else nil
end

return request
