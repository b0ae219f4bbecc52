-- Replaces functions of the standard library that could run for long without a check of the limits, that show
-- addresses, that read the real time, or that would round large integers. It runs once in a new machine, before
-- the globals are frozen. `host` has the host functions of `library.rs`; scripts do not see them.
--
-- The standard library accepts "1" for 1 and makes an integer of any float. So a check below converts an
-- argument in the same way before it looks at it.
local host, kvdb = ...

local error, rawequal, rawget, rawlen, select, type, typeof, unpack =
	error, rawequal, rawget, rawlen, select, type, typeof, unpack
local raw_pcall, raw_xpcall, raw_tonumber, raw_tostring = pcall, xpcall, tonumber, tostring
local raw_find, raw_format, raw_gmatch, raw_gsub, raw_match, raw_rep, raw_split, sub =
	string.find, string.format, string.gmatch, string.gsub, string.match, string.rep, string.split, string.sub
local raw_concat, raw_move, raw_sort = table.concat, table.move, table.sort
local raw_date, raw_time = os.date, os.time
local co_close, co_create, co_resume, co_status = coroutine.close, coroutine.create, coroutine.resume, coroutine.status
local call_unlimited = host.call_unlimited
local out_of_memory, caught_error, charge, search, weigh_pattern, seconds, format_int64 =
	host.out_of_memory, host.caught_error, host.charge, host.search, host.weigh_pattern, host.seconds, host.format_int64
local null, compare = kvdb.json.null, kvdb.compare

-- Luau's message for a failed allocation. A script can catch this error, but the call ends all the same.
local NO_MEMORY = "not enough memory"
-- Work up to this size is quick enough without a check: in bytes, or bytes of the text times bytes of the
-- pattern.
local SMALL = 65536
-- Maximum work of one library function, which cannot be interrupted: bytes of the text times bytes of the
-- separator, and elements to move.
local WORK_MAX = 67108864
local MOVE_MAX = 4194304
local INT_MAX = 2147483647
-- Maximum number of elements that are sorted without a check of the limits. It is lower for other values than
-- numbers, because one comparison of them can take long.
local SORT_NUMBERS_MAX = 4096
local SORT_MAX = 16

-- The `error` of scripts. It is one frame deeper than Luau's own.
_G.error = function(value, level)
	if type(value) == "table" then
		host.note_error(value)
	end
	local depth = if level == nil then 1 else raw_tonumber(level)
	error(value, if depth and depth >= 1 then depth + 1 else level)
end

-- Returns an error as the script that catches it gets it. Ends the call if there is no memory left.
local function caught(value)
	if value == NO_MEMORY then
		out_of_memory()
	end
	return caught_error(value)
end

local function results(ok, ...)
	if ok then
		return true, ...
	end
	return false, caught((...))
end

function pcall(f, ...)
	return results(raw_pcall(f, ...))
end

-- Returns the results of a protected call, or raises its error again.
local function handled(ok, ...)
	if ok then
		return ...
	end
	error(caught((...)), 0)
end

-- Returns the results of `xpcall`. Without a box, there was no memory or stack left to call the handler.
local function unboxed(ok, ...)
	if ok then
		return true, ...
	end
	local box = ...
	if type(box) ~= "table" then
		out_of_memory()
	end
	return false, box[1]
end

-- The handler runs in a `pcall` of its own, because Luau hides errors of a handler, and so the end of the
-- call.
function xpcall(f, handler, ...)
	return unboxed(raw_xpcall(f, function(value)
		local ok, result = raw_pcall(handler, caught(value))
		result = caught(result)
		return { if ok then result else "error in error handling" }
	end, ...))
end

function coroutine.resume(co, ...)
	return results(co_resume(co, ...))
end

-- Luau gives a closed coroutine a new, small stack, and cannot handle a failure to allocate it.
function coroutine.close(co)
	local status = type(co) == "thread" and co_status(co)
	if status == "suspended" or status == "dead" then
		return results(call_unlimited(co_close, co))
	end
	return results(co_close(co))
end

function coroutine.wrap(f)
	local co = co_create(f)
	return function(...)
		return handled(co_resume(co, ...))
	end
end

-- `tostring` without the address that Luau shows for tables and functions: it would differ between runs.
local function text_of(...)
	local value = ...
	local kind = type(value)
	if kind == "table" or kind == "function" or kind == "userdata" or kind == "thread" then
		if rawequal(value, null) then
			return "null"
		end
		local text = raw_tostring(value)
		return if raw_find(text, "^%a+: 0x%x+$") then kind else text
	end
	return raw_tostring(...)
end
tostring = text_of

-- Numbers are floats, and an integer beyond 2^53 is a userdata of the type "int64". Luau's own functions for
-- numbers do not know it. So here are those whose result is exact.
tonumber = host.wrap_tonumber(raw_tonumber, function(number, ...)
	if number == nil and typeof((...)) == "int64" then
		return (...)
	elseif number and math.abs(number) >= 2 ^ 63 and type((...)) == "string" and select("#", ...) == 1 then
		host.note_parsed(number, (...))
	end
	return number
end)

local function itself(value)
	return value
end

local function no()
	return false
end

-- Makes `math.max` for 1, and `math.min` for -1.
local function extreme(order)
	return function(found, ...)
		for i = 1, select("#", ...) do
			local value = (select(i, ...))
			if compare(value, found) == order then
				found = value
			end
		end
		return found
	end
end
local max, min = extreme(1), extreme(-1)

for name, exact in
	{
		abs = function(value)
			return max(value, -value)
		end,
		ceil = itself,
		clamp = function(value, low, high)
			return min(max(value, low), high)
		end,
		floor = itself,
		-- The result has the sign of `a`; that of `%` has the sign of `b`.
		fmod = function(a, b)
			local rest = math.abs(a) % math.abs(b)
			return if compare(a, 0) < 0 then -rest else rest
		end,
		isfinite = function()
			return true
		end,
		isinf = no,
		isnan = no,
		max = max,
		min = min,
		modf = function(value)
			return value, 0
		end,
		round = itself,
		sign = function(value)
			return compare(value, 0)
		end,
	}
do
	-- For numbers alone, Luau calls its own function without looking at this one.
	local raw = math[name]
	math[name] = function(...)
		for i = 1, select("#", ...) do
			if typeof((select(i, ...))) == "int64" then
				return exact(...)
			end
		end
		return raw(...)
	end
end

-- These are the functions of Lua 5.3 for integers. The limits are those of plain numbers, which an int64 cannot be compared with.
math.maxinteger, math.mininteger = 2 ^ 53 - 1, -(2 ^ 53 - 1)

function math.type(value)
	if type(value) == "number" then
		return if value % 1 == 0 and math.abs(value) <= 2 ^ 53 then "integer" else "float"
	end
	return if typeof(value) == "int64" then "integer" else nil
end

function math.tointeger(value)
	local number = tonumber(value)
	local is_rounded = type(value) == "string" and number and math.abs(number) >= 2 ^ 53
	return if math.type(number) == "integer" and not is_rounded then number else nil
end

function math.ult(a, b)
	if math.type(a) ~= "integer" or math.type(b) ~= "integer" then
		error("`math.ult` takes two integers", 2)
	end
	local is_a_high, is_b_high = compare(a, 0) < 0, compare(b, 0) < 0
	return if is_a_high == is_b_high then compare(a, b) < 0 else is_b_high
end

local PLAIN = { number = true, string = true, boolean = true, ["nil"] = true }

local function format_texts(format, ...)
	local count = select("#", ...)
	local args = { ... }
	local at = 0
	if type(format) == "string" then
		format = raw_gsub(format, "%%([-+ #0]*%d*%.?%d*)([%a%%*])", function(how, kind)
			at += if kind == "%" then 0 else 1
			if type(args[at]) == "string" and raw_find("diuxXof", kind, 1, true) then
				args[at] = host.formatted_digits(args[at])
			end
			if type(args[at]) == "number" and math.abs(args[at]) >= 2 ^ 53 and raw_find("diuxXo", kind, 1, true) then
				error(host.ROUNDED)
			end
			if kind == "%" or typeof(args[at]) ~= "int64" or not raw_find("diuxXof", kind, 1, true) then
				return nil
			end
			args[at] = format_int64(args[at], how, kind)
			return "%s"
		end)
	end
	for i = 1, count do
		if not PLAIN[type(args[i])] then
			args[i] = text_of(args[i])
		end
	end
	return raw_format(format, unpack(args, 1, count))
end

function string.format(format, ...)
	for i = 1, select("#", ...) do
		local value = select(i, ...)
		local kind = type(value)
		if
			if kind == "number"
				then value >= 2 ^ 53 or value <= -2 ^ 53
				elseif kind == "string" then #value >= 16 and #value <= 40 and raw_tonumber(value)
				else not PLAIN[kind]
		then
			return format_texts(format, ...)
		end
	end
	return raw_format(format, ...)
end

local function large(text, pattern)
	return type(text) == "string" and type(pattern) == "string" and #text * #pattern > SMALL
end

function string.find(text, pattern, init, plain)
	if large(text, pattern) then
		local done, first, last = search(text, pattern, raw_tonumber(init), plain)
		if done then
			return first, last
		end
	end
	return raw_find(text, pattern, init, plain)
end

function string.match(text, pattern, init)
	if large(text, pattern) then
		weigh_pattern(text, pattern)
	end
	return raw_match(text, pattern, init)
end

function string.gmatch(text, pattern)
	if large(text, pattern) then
		weigh_pattern(text, pattern)
	end
	return raw_gmatch(text, pattern)
end

function string.gsub(text, pattern, replacement, count)
	if large(text, pattern) then
		weigh_pattern(text, pattern)
	end
	return raw_gsub(text, pattern, replacement, count)
end

function string.rep(text, count)
	if type(text) == "number" then
		text = raw_tostring(text)
	end
	local times = raw_tonumber(count)
	if type(text) ~= "string" or times == nil then
		return raw_rep(text, count)
	end
	-- `not (times >= 1)` is true for NaN, too.
	if #text == 0 or not (times >= 1) then
		return ""
	end
	local bytes = #text * times
	if bytes > INT_MAX then
		out_of_memory()
	elseif bytes > SMALL then
		charge(bytes // 1)
	end
	return raw_rep(text, times)
end

function string.split(text, separator)
	if type(text) == "string" and #text > 1024 then
		if type(separator) == "number" then
			separator = raw_tostring(separator)
		end
		if type(separator) == "string" and #text * #separator > WORK_MAX then
			error("the separator is too long for a string of this size", 2)
		end
		charge(#text)
	end
	return raw_split(text, separator)
end

local raw_pack, raw_unpack, reverse = string.pack, string.unpack, string.reverse
local INTEGER_SIZES = { b = 1, h = 2, i = 4, j = 4, l = 8, t = 4 }

-- Calls `is_replaced` for each integer in a format, with its position among the values, its size, and whether it is signed and
-- big-endian. Returns a format that has strings of the same size and alignment in place of the chosen ones.
local function replace_integers(format, is_replaced)
	local position, is_big = 0, false
	local replaced = raw_gsub(format, "(X?)(.)(%d*)", function(alignment, option, digits)
		if option == "<" or option == ">" or option == "=" then
			is_big = option == ">"
		elseif alignment == "" and option ~= "x" and option ~= " " and option ~= "!" then
			position += 1
			local lower = string.lower(option)
			local size = INTEGER_SIZES[lower] and (raw_tonumber(digits) or INTEGER_SIZES[lower])
			if size and size <= 16 and is_replaced(position, size, option == lower, is_big) then
				return "X" .. option .. digits .. "c" .. size
			end
		end
		return nil
	end)
	return replaced
end

local function pack_exactly(format, ...)
	local values = table.pack(...)
	local replaced = replace_integers(format, function(position, size, is_signed, is_big)
		local bytes = host.pack_integer(values[position], size, is_signed)
		if bytes then
			values[position] = if is_big then reverse(bytes) else bytes
		end
		return bytes
	end)
	return raw_pack(replaced, unpack(values, 1, values.n))
end

local function unpack_exactly(format, text, start, ...)
	local values, large = { ... }, {}
	local replaced = replace_integers(format, function(position, _, is_signed, is_big)
		large[position] = math.abs(values[position] or 0) >= 2 ^ 53 and { is_signed, is_big }
		return large[position]
	end)
	for position, bytes in { raw_unpack(replaced, text, start) } do
		local form = large[position]
		values[position] = form and host.unpack_integer(if form[2] then reverse(bytes) else bytes, form[1]) or values[position]
	end
	return unpack(values)
end

-- Most calls have only small integers, and need not parse their format twice.
function string.pack(format, ...)
	for i = 1, select("#", ...) do
		local value = (select(i, ...))
		local number = if type(value) == "string" and #value <= 64 then raw_tonumber(value) else value
		if type(number) == "userdata" or type(number) == "number" and (number % 1 ~= 0 or math.abs(number) >= 2 ^ 53) then
			if raw_find(format, "[bBhHiIjJlLT]") then
				return pack_exactly(format, ...)
			end
			break
		end
	end
	return raw_pack(format, ...)
end

local function unpacked(format, text, start, ...)
	for i = 1, select("#", ...) - 1 do
		local value = (select(i, ...))
		if type(value) == "number" and math.abs(value) >= 2 ^ 53 then
			return unpack_exactly(format, text, start, ...)
		end
	end
	return ...
end

function string.unpack(format, text, start)
	return unpacked(format, text, start, raw_unpack(format, text, start))
end

-- A format is read without a check of the limits. The memory limit bounds the strings that it makes.
for _, name in { "pack", "packsize", "unpack" } do
	local raw = string[name]
	string[name] = function(format, ...)
		if type(format) == "string" and #format > 1024 then
			if #format > SMALL then
				error("the format of `string." .. name .. "` is limited to " .. SMALL .. " bytes", 2)
			end
			charge(#format * 16)
		end
		return raw(format, ...)
	end
end

-- Returns an argument as a number, if a 32-bit integer holds it exactly.
local function whole(value, position, name)
	local number = raw_tonumber(value)
	if number == nil or number % 1 ~= 0 or number < -INT_MAX - 1 or number > INT_MAX then
		error("invalid argument #" .. position .. " to '" .. name .. "' (whole number expected)", 3)
	end
	return number
end

function table.move(from, first, last, to, into)
	first, last, to = whole(first, 2, "move"), whole(last, 3, "move"), whole(to, 4, "move")
	if last - first > SMALL then
		if last - first > MOVE_MAX then
			error("too many elements to move", 2)
		end
		charge((last - first) * 16)
	end
	if into == nil then
		return raw_move(from, first, last, to)
	end
	return raw_move(from, first, last, to, into)
end

-- `table.concat` takes numbers, and so an int64. It is called first, as there is hardly ever one.
function table.concat(list, separator, first, last)
	local done, text = raw_pcall(raw_concat, list, separator, first, last)
	if done then
		return text
	end
	caught(text)
	if type(list) == "table" then
		local texts = {}
		for i, value in next, list do
			texts[i] = if typeof(value) == "int64" then raw_tostring(value) else value
		end
		list = texts
	end
	return raw_concat(list, separator, first, last)
end

local function less(a, b)
	if typeof(a) == "int64" or typeof(b) == "int64" then
		return compare(a, b) < 0
	end
	return a < b
end

-- Limits are only checked in Lua code. If the comparison is a library function, nothing interrupts the sort,
-- and there is no way to find out whether it is one. So in a large sort, every comparison gets a Lua function
-- around it.
local function sort(list, before)
	local length = if type(list) == "table" then rawlen(list) else 0
	if before == nil then
		local max = if length > 0 and type(rawget(list, 1)) == "number" then SORT_NUMBERS_MAX else SORT_MAX
		-- It fails if there are numbers beside an int64. What it has moved by then is all still there.
		if length > max or not results(raw_pcall(raw_sort, list)) then
			raw_sort(list, less)
		end
		return
	end
	if length <= SORT_MAX or type(before) ~= "function" then
		return raw_sort(list, before)
	end
	return raw_sort(list, function(a, b)
		return (before(a, b))
	end)
end

-- The keys of a page follow its records. They become a new list, since the script may hold the old one.
local function sort_page(page, fields, before)
	local records, keys, order = raw_move(page, 1, rawlen(page), 1, {}), fields.keys, {}
	for i = 1, #records do
		order[i] = i
	end
	sort(order, function(a, b)
		return (before(records[a], records[b]))
	end)
	local sorted = setmetatable({}, getmetatable(keys))
	for i, from in order do
		page[i], sorted[i] = records[from], keys[from]
	end
	fields.keys = sorted
end

function table.sort(list, before)
	local metatable = getmetatable(list)
	local fields = type(metatable) == "table" and rawget(metatable, host.PAGE_MARK) and metatable.__index
	if fields and #fields.keys == rawlen(list) then
		return sort_page(list, fields, before or less)
	end
	return sort(list, before)
end

-- Time is the time of the transaction, in UTC unless a zone is named.
os.clock = host.clock

-- The calendar repeats itself after so many years.
local CYCLE, CYCLE_SECONDS = 400, 12622780800

local function date_field(fields, name, default)
	local value = raw_tonumber(fields[name]) or default
	if value == nil then
		error("field '" .. name .. "' missing in date table", 3)
	end
	return value // 1
end

local MISSPELLED = {
	{ "hours", "hour" },
	{ "minute", "min" },
	{ "minutes", "min" },
	{ "second", "sec" },
	{ "seconds", "sec" },
}

local function zone_of(fields, argument)
	local zone = rawget(fields, "timezone")
	if zone ~= nil then
		return zone
	end
	for name in next, fields do
		local lower = type(name) == "string" and string.lower(name)
		if lower and (lower == "tz" or lower == "zone" or raw_match(lower, "^ti?m.*zone$")) then
			error(`os.time has no field '{name}': write 'timezone'`, 3)
		end
	end
	return if type(argument) == "string" then argument else nil
end

-- Luau refuses times before 1970. So it gets a month in the years from 2000 to 2399, and the rest is added.
function os.time(fields, named_zone)
	if type(fields) ~= "table" then
		return if fields == nil then seconds() else raw_time(fields)
	end
	for _, names in MISSPELLED do
		if rawget(fields, names[1]) ~= nil and rawget(fields, names[2]) == nil then
			error(`os.time has no field '{names[1]}': write '{names[2]}'`, 2)
		end
	end
	local months = date_field(fields, "year") * 12 + date_field(fields, "month") - 1
	local year = months // 12
	local start = raw_time({ year = year % CYCLE + 2000, month = months % 12 + 1, day = 1, hour = 0 })
	local time = start
		+ (year - 2000) // CYCLE * CYCLE_SECONDS
		+ (date_field(fields, "day") - 1) * 86400
		+ date_field(fields, "hour", 12) * 3600
		+ date_field(fields, "min", 0) * 60
		+ date_field(fields, "sec", 0)
	local zone = zone_of(fields, named_zone)
	if zone ~= nil and type(zone) ~= "string" then
		error("the field 'timezone' is an IANA name, such as \"Europe/Berlin\"", 2)
	end
	return if zone then host.time_in_zone(time, zone) else time
end

-- The conversions of `strftime` that Luau does not have: as others, or as functions of the time and of the
-- Thursday in its week. A week of ISO 8601 belongs to the year of its Thursday.
local CONVERSIONS = {
	C = function(time)
		return raw_format("%02d", raw_date("!%Y", time) // 100)
	end,
	D = "%m/%d/%y",
	F = "%Y-%m-%d",
	G = function(_, thursday)
		return raw_date("!%Y", thursday)
	end,
	P = function(time)
		return string.lower(raw_date("!%p", time))
	end,
	R = "%H:%M",
	T = "%H:%M:%S",
	V = function(_, thursday)
		return raw_format("%02d", (raw_date("!%j", thursday) + 6) // 7)
	end,
	e = function(time)
		return raw_format("%2d", raw_date("!%d", time))
	end,
	g = function(_, thursday)
		return raw_date("!%y", thursday)
	end,
	h = "%b",
	k = function(time)
		return raw_format("%2d", raw_date("!%H", time))
	end,
	l = function(time)
		return raw_format("%2d", raw_date("!%I", time))
	end,
	n = "\n",
	r = "%I:%M:%S %p",
	s = function(time)
		return raw_format("%d", time)
	end,
	t = "\t",
	u = function(time)
		return raw_format("%d", (raw_date("!%w", time) + 6) % 7 + 1)
	end,
}

local function date_in_utc(format, time)
	if raw_find(format, "%%[CDFGPRTVeghklnrstu]") then
		local thursday = time + (3 - (raw_date("!%w", time) + 6) % 7) * 86400
		format = raw_gsub(format, "%%(.)", function(letter)
			local conversion = CONVERSIONS[letter]
			return if type(conversion) == "function" then conversion(time, thursday) else conversion
		end)
	end
	return raw_date(format, time)
end

local function date_in_zone(format, time, zone)
	local offset, abbreviation, is_dst = host.zone_at(time // 1, zone)
	if format == "*t" then
		local fields = raw_date("!*t", time + offset)
		-- With the zone, `os.time` takes the table back.
		fields.isdst, fields.timezone = is_dst, zone
		return fields
	end
	local minutes = math.abs(offset) // 60
	local texts = {
		Z = abbreviation,
		s = raw_format("%d", time),
		z = raw_format("%s%02d%02d", if offset < 0 then "-" else "+", minutes // 60, minutes % 60),
	}
	return date_in_utc("!" .. raw_gsub(format, "%%(.)", texts), time + offset)
end

function os.date(format, time, zone)
	format = if format == nil then "%c" else format
	if type(format) ~= "string" or #format > 1024 then
		error("bad argument #1 to `os.date`: string of at most 1024 bytes expected", 2)
	end
	time = if time == nil then seconds() else raw_tonumber(time)
	if time == nil or not (math.abs(time) < 1e12) then
		error("bad argument #2 to `os.date`: a time in seconds expected; divide milliseconds by 1000", 2)
	end
	local is_utc = sub(format, 1, 1) == "!"
	if type(zone) == "string" and not is_utc then
		return date_in_zone(format, time, zone)
	end
	-- The `info` of `kvdb.get` has a hidden metatable.
	if type(zone) == "number" then
		host.reject_offset()
	elseif zone ~= nil and zone ~= "UTC" and getmetatable(zone) ~= false then
		error("bad argument #3 to `os.date`: the name of a time zone expected, and a format without '!'", 2)
	end
	return date_in_utc(if is_utc then format else "!" .. format, time)
end

math.random = host.random
math.randomseed = host.randomseed
