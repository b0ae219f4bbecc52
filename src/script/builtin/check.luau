-- Checks the arguments of the built-in modules. They often come straight from a request, so a wrong one is a 400.
local host = require("@kvdb/host")

local NAME_BYTES_MAX = 128
local TTL_MAX = 86400

local check = {}

function check.name(name: any): string
	if type(name) ~= "string" or #name == 0 or #name > NAME_BYTES_MAX or not utf8.len(name) then
		host.invalid(`a name is text of 1 to {NAME_BYTES_MAX} bytes`)
	elseif name:find("@lock:", 1, true) or name:find("@queue:", 1, true) then
		host.invalid("a name cannot contain `@lock:` or `@queue:`")
	end
	return name
end

local function in_range(value: any, min: number, max: number): number?
	local number = tonumber(value)
	return if type(number) == "number" and number >= min and number <= max then number else nil
end

function check.whole(what: string, value: any, min: number, max: number): number
	local number = in_range(value, min, max)
	if not number or number % 1 ~= 0 then
		host.invalid(string.format("`%s` is a whole number from %d to %d", what, min, max))
	end
	return number :: number
end

function check.ttl(value: any): number
	return check.whole("ttl", value, 1, TTL_MAX)
end

-- Converts seconds, up to a year.
function check.milliseconds(what: string, value: any, min: number): number
	local seconds = in_range(value, min, 366 * 86400)
		or host.invalid(string.format("`%s` is a number of seconds, from %g to a year", what, min))
	return math.round(seconds * 1000)
end

function check.options(options: any, names: { string }): { [string]: any }
	if options ~= nil and type(options) ~= "table" then
		error("the options are a table with " .. table.concat(names, ", "), 0)
	end
	for name in options or {} do
		if not table.find(names, name) then
			error(string.format("`%s` is no option here: use %s", tostring(name), table.concat(names, ", ")), 0)
		end
	end
	return options or {}
end

return check
