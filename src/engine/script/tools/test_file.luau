-- `test`, and the methods of the `t` that each test receives. `node` is the `TestHost` of test_file.rs.
local node = ...
local json, url = kvdb.json, kvdb.url

-- The parts of `kvdb` that need no bucket and no request.
local PURE = { "base64", "compare", "equal", "fold", "hex", "hmac", "html", "json", "key", "log", "sha256", "url", "uuid" }
local DEPTH_MAX = 100
-- Values up to this length are shown in the message, longer ones as a diff.
local SHORT = 40
local BOUNDARY = "kvdb-test-5f0c9b7e41d2a863"
local MOCK_OPTIONS = { "status", "headers", "json", "body" }

type Options = { [string]: any }

local function fail(message: string): never
	return error(message, 0)
end

local function sorted_keys(values: { [any]: any }): { any }
	local keys = {}
	for key in values do
		table.insert(keys, key)
	end
	table.sort(keys, function(a, b)
		if type(a) == "number" and type(b) == "number" then
			return a < b
		end
		return type(a) .. tostring(a) < type(b) .. tostring(b)
	end)
	return keys
end

local function is_array(value: any): boolean
	return getmetatable(value) == json.array_mt
end

-- Renders a value as Luau, one field a line.
local function show(value: any, indent: string): string
	if type(value) == "string" then
		local is_text = utf8.len(value) ~= nil
		return '"' .. string.gsub(value, if is_text then '[%c"\\]' else '[%c"\\\128-\255]', function(c)
			return if c == "\n" then "\\n" elseif c == '"' or c == "\\" then `\\{c}` else string.format("\\x%02x", string.byte(c))
		end) .. '"'
	elseif type(value) ~= "table" then
		return tostring(value)
	elseif next(value) == nil then
		return if is_array(value) then "kvdb.json.empty_array" else "{}"
	elseif #indent > 2 * DEPTH_MAX then
		fail("a table contains itself, or is nested too deeply")
	end
	local lines = { "{" }
	for index, key in sorted_keys(value) do
		local is_name = type(key) == "string" and string.match(key, "^[%a_][%w_]*$")
		local label = if key == index then "" elseif is_name then `{key} = ` else `[{show(key, indent)}] = `
		table.insert(lines, `{indent}  {label}{show(value[key], indent .. "  ")},`)
	end
	return `{table.concat(lines, "\n")}\n{indent}}`
end

local function is_equal(a: any, b: any, depth: number): boolean
	if a == b or type(a) ~= "table" or type(b) ~= "table" or depth > DEPTH_MAX then
		return a == b
	elseif next(b) == nil and is_array(b) and not is_array(a) then
		-- The app has sent `{}` where `[]` is expected.
		return false
	end
	for key, value in a do
		if not is_equal(value, b[key], depth + 1) then
			return false
		end
	end
	for key in b do
		if a[key] == nil then
			return false
		end
	end
	return true
end

local function expect(value: any, kind: string, what: string): any
	return if type(value) == kind then value else fail(`{what} is a {kind}, not {show(value, "")}`)
end

-- Rejects unknown options: a misspelt one would test something else.
local function options_of(method: string, given: Options?, known: { string }): Options
	local options = expect(given or {}, "table", `the options of t:{method}`)
	for name in options do
		if not table.find(known, name) then
			fail(`t:{method} has no option {show(name, "")}: it takes {table.concat(known, ", ")}`)
		end
	end
	return options
end

local function encode(value: any): string
	local text, problem = json.encode(value)
	return text or fail(problem)
end

-- The values of a field, which a list repeats.
local function values_of(name: any, field: any): { string }
	local values = {}
	for index, value in if type(field) == "table" then field else { field } do
		if type(index) ~= "number" or type(value) == "table" then
			fail(`the field {show(name, "")} of a form cannot be a table, except a list of values: send it as json`)
		end
		table.insert(values, tostring(value))
	end
	return values
end

local function form(fields: Options): string
	local pairs = {}
	for _, name in sorted_keys(expect(fields, "table", "a form")) do
		for _, value in values_of(name, fields[name]) do
			table.insert(pairs, `{url.encode(tostring(name))}={url.encode(value)}`)
		end
	end
	return table.concat(pairs, "&")
end

local function multipart(fields: Options, files: Options): string
	local parts = {}
	local function add(name: any, rest: string, body: string)
		table.insert(parts, `--{BOUNDARY}\r\ncontent-disposition: form-data; name="{name}"{rest}\r\n\r\n{body}\r\n`)
	end
	for _, name in sorted_keys(expect(fields, "table", "a form")) do
		for _, value in values_of(name, fields[name]) do
			add(name, "", value)
		end
	end
	for _, name in sorted_keys(expect(files, "table", "`files`")) do
		local given = expect(files[name], "table", "a file")
		for _, item in if given[1] then given else { given } do
			local file = options_of("request", item, { "name", "type", "body" })
			local quoted = string.gsub(expect(file.name, "string", "a file's name"), '"', "%%22")
			add(name, `; filename="{quoted}"\r\ncontent-type: {file.type or "application/octet-stream"}`, file.body or "")
		end
	end
	return `{table.concat(parts)}--{BOUNDARY}--\r\n`
end

-- Returns the headers and the body of a request.
local function content(options: Options): ({ [string]: string }, string)
	local is_form = options.form or options.files
	if (options.json ~= nil and (is_form or options.body)) or (is_form and options.body) then
		fail("a request has only one of json, form and body")
	end
	local headers, body = {}, options.body or ""
	if options.json ~= nil then
		headers["content-type"], body = "application/json", encode(options.json)
	elseif options.files then
		headers["content-type"], body = `multipart/form-data; boundary={BOUNDARY}`, multipart(options.form or {}, options.files)
	elseif options.form then
		headers["content-type"], body = "application/x-www-form-urlencoded", form(options.form)
	end
	for name, value in expect(options.headers or {}, "table", "`headers`") do
		headers[string.lower(name)] = tostring(value)
	end
	return headers, expect(body, "string", "`body`")
end

-- Two misspelt fields would be equal.
local function check_field(_: Options, name: any)
	if name ~= "json" and name ~= "events" then
		fail(`a response has no field {show(name, "")}: it has status, headers, body, json and events`)
	end
end

local respond: (request: Options) -> Options

-- Returns a response, and its cookies.
local function send(caller: string?, method: string, path: string, headers: Options, body: string): (Options, { string })
	local status, fields, text = node.send({ caller = caller, method = method, path = path, headers = headers, body = body }, respond)
	local response, cookies = { status = status, headers = {}, body = text } :: Options, {}
	for _, field in fields do
		local name, value = field[1], field[2]
		response.headers[name] = if response.headers[name] then `{response.headers[name]}, {value}` else value
		if name == "set-cookie" then
			table.insert(cookies, value)
		end
	end
	local media = response.headers["content-type"] or ""
	if string.find(media, "json", 1, true) then
		response.json = json.decode(text)
	elseif string.find(media, "text/event-stream", 1, true) then
		response.events = {}
		for event, data in string.gmatch(text, "event: (%a+)\n.-data: ([^\n]*)\n\n") do
			table.insert(response.events, { event = event, data = json.decode(data) })
		end
	end
	return setmetatable(response, { __index = check_field }) :: any, cookies
end

-- Calls the API as the owner. Any error other than a missing key fails the test.
local function api(method: string, path: string, body: string?, media: string?): Options
	local response = send("owner", method, path, { ["content-type"] = media }, body or "")
	if response.status >= 400 and not (method == "GET" and response.status == 404) then
		fail((string.gsub(response.body, "%s+$", "")))
	end
	return response
end

local function transact(operation: Options): Options
	return api("POST", "/{bucket}", encode({ txn = { operation } }), "application/json").json.results[1]
end

-- Also drops the expired cookies from the jar.
local function cookie_header(t: Options): string?
	local jar = {}
	for _, name in sorted_keys(t.cookies) do
		if (t._expiries[name] or math.huge) <= node.now() then
			t.cookies[name], t._expiries[name] = nil, nil
		else
			table.insert(jar, `__Host-{name}={url.encode(t.cookies[name])}`)
		end
	end
	return if #jar > 0 then table.concat(jar, "; ") else nil
end

local function with_query(path: string, query: Options?): string
	return if query then `{path}{if string.find(path, "?", 1, true) then "&" else "?"}{form(query)}` else path
end

local methods = {}

local function session(): Options
	return setmetatable({ cookies = {}, _expiries = {} }, { __index = methods }) :: any
end

function methods.session(): Options
	return session()
end

function methods.request(t: Options, method: string, path: string, given: Options?): Options
	if string.sub(expect(path, "string", "the path of t:request(method, path)"), 1, 1) ~= "/" then
		fail(`the path of t:request begins with a slash, unlike {show(path, "")}`)
	end
	local options = options_of("request", given, { "json", "form", "files", "body", "headers", "query" })
	local headers, body = content(options)
	headers.cookie = headers.cookie or cookie_header(t)
	path = with_query(path, options.query)
	local response, cookies = send(nil, string.upper(expect(method, "string", "the method")), path, headers, body)
	for _, cookie in cookies do
		local name, value = string.match(cookie, "^__Host%-([^=]+)=([^;]*)")
		local age = tonumber(string.match(cookie, "; Max%-Age=(%d+)") or "")
		t.cookies[name] = if age == 0 then nil else url.decode(value)
		t._expiries[name] = if age and age > 0 then node.now() + age * 1000 else nil
	end
	return response
end

function methods.call(_: Options, script: string, vars: Options?, given: Options?): Options
	local options = options_of("call", given, { "as", "json", "body", "headers" })
	local path, query = `/\{bucket}/scripts/{expect(script, "string", "the script of t:call")}`, form(vars or {})
	local headers, body = content(options)
	if options.json == nil and not options.body then
		headers["content-type"], body = "application/x-www-form-urlencoded", query
	else
		path ..= `?{query}`
	end
	return (send(expect(options.as or "owner", "string", "`as`"), "POST", path, headers, body))
end

-- Repeats the request instead of holding a stream, so that a test never depends on timing. The server guarantees that
-- both give the same responses.
function methods.live(t: Options, target: string, given: Options?): Options
	local is_app = string.sub(expect(target, "string", "the path or script of t:live"), 1, 1) == "/"
	local options = options_of("live", given, if is_app then { "query", "headers" } else { "query", "headers", "as" })
	local headers = content(options)
	local caller = if is_app then nil else expect(options.as or "owner", "string", "`as`")
	local path = with_query(if is_app then target else `/\{bucket}/scripts/{target}`, options.query)
	headers.cookie = headers.cookie or (if is_app then cookie_header(t) else nil)
	local function fetch(): Options
		local response = send(caller, "GET", path, headers, "")
		if response.status < 300 and not response.headers["x-kvdb-live"] then
			fail(`{show(target, "")} cannot be followed: call kvdb.live() in it`)
		elseif response.status < 300 and not utf8.len(response.body) then
			fail(`{show(target, "")} cannot be followed: its response is not UTF-8`)
		end
		return response
	end
	local last, is_new = fetch(), true
	local function next_response(): Options?
		if not is_new and last.status < 300 then
			local response = fetch()
			last, is_new = response, response.status >= 300 or response.body ~= last.body
		end
		local response = if is_new then last else nil
		is_new = false
		return response
	end
	return { next = next_response }
end

function methods.token(_: Options, given: Options?): string
	local options = table.clone(options_of("token", given, { "name", "permissions", "prefix", "ttl" }))
	options.permissions = table.concat(expect(options.permissions, "table", "`permissions`"), ",")
	local path = if options.name then "/-/buckets/{bucket}/tokens" else "/{bucket}/tokens/"
	local response = api("POST", path, form(options), "application/x-www-form-urlencoded")
	return (string.gsub(string.gsub(response.body, "^access_token=", ""), "%s+$", ""))
end

function methods.get(_: Options, key: string): string?
	if key == "" or key == "." or key == ".." then
		-- No URL can name these.
		local found = transact({ get = key })
		local value = if found.value == json.null then nil else found.value
		return if found.value_base64 then kvdb.base64.decode(found.value_base64) else value and tostring(value)
	end
	local response = api("GET", `/\{bucket}/{url.encode(expect(key, "string", "a key"))}`)
	return if response.status == 200 then response.body else nil
end

function methods.set(_: Options, key: string, value: any, given: Options?)
	if value == nil then
		transact({ delete_base64 = kvdb.base64.encode(expect(key, "string", "a key")) })
		return
	end
	transact({
		set_base64 = kvdb.base64.encode(expect(key, "string", "a key")),
		value_base64 = kvdb.base64.encode(if type(value) == "string" then value else encode(value)),
		ttl = options_of("set", given, { "ttl" }).ttl,
	})
end

function methods.list(_: Options, prefix: string?): { string }
	return api("GET", `/\{bucket}/?format=json&limit=1000000&prefix={url.encode(prefix or "")}`).json
end

function methods.secret(_: Options, name: string, value: string)
	local path = `/-/buckets/\{bucket}/secrets/{url.encode(expect(name, "string", "the name of a secret"))}`
	api("PUT", path, expect(value, "string", "a secret"))
end

function methods.now(): number
	return node.now()
end

-- By endpoint: the response or its function, and the requests so far.
local mocks: { [string]: { response: any, requests: { Options } } } = {}

function methods.mock(_: Options, endpoint: string, response: any): { Options }
	if not (api("GET", "/-/buckets/{bucket}/app").json.config.endpoints or {})[expect(endpoint, "string", "an endpoint")] then
		fail(`app.toml has no endpoint {show(endpoint, "")}`)
	elseif type(response) ~= "function" then
		options_of("mock", response, MOCK_OPTIONS)
	end
	local requests = if mocks[endpoint] then mocks[endpoint].requests else {}
	mocks[endpoint] = { response = response or {}, requests = requests }
	return requests
end

local function decode_form(text: string): Options
	local fields = {}
	for name, value in string.gmatch(text, "([^&=]+)=([^&]*)") do
		local key, text = url.decode(name), url.decode(value)
		if type(fields[key]) == "table" then
			table.insert(fields[key], text)
		else
			fields[key] = if fields[key] then { fields[key], text } else text
		end
	end
	return fields
end

-- Records a request, and returns the response of its mock.
function respond(request: Options): Options
	local mock = mocks[request.endpoint] or fail(`the app sends to "{request.endpoint}": call t:mock("{request.endpoint}") first`)
	local media, path, query = request.headers["content-type"] or "", string.match(request.path, "^([^?]*)%??(.*)$")
	if string.match(path, "^%a") then
		request.url, path = request.path, string.match(path, "^%a+://[^/]*(.*)$")
	end
	request.endpoint, request.path, request.query, request.time = nil, path, decode_form(query), node.now()
	request.json = if string.find(media, "json", 1, true) then json.decode(request.body) else nil
	request.form = if string.find(media, "urlencoded", 1, true) then decode_form(request.body) else nil
	request.headers["idempotency-key"], request.headers["webhook-id"] = request.idempotency_key, request.idempotency_key
	table.insert(mock.requests, request)
	local given = if type(mock.response) == "function" then mock.response(request) else mock.response
	local options = options_of("mock", given, MOCK_OPTIONS)
	local headers, body = content(options)
	return { status = expect(options.status or 200, "number", "`status`"), headers = headers, body = body }
end

function methods.advance(_: Options, duration: (string | number)?)
	node.advance(tostring(duration or 0))
	local request = node.proceed(nil)
	while request do
		request = node.proceed(respond(request))
	end
end

function methods.jobs(): { Options }
	return api("GET", "/-/buckets/{bucket}/jobs/?format=json").json
end

function methods.migrate(_: Options, script: string, prefix: string): number
	local path = `/-/buckets/\{bucket}/migrations/{url.encode(expect(script, "string", "the script of t:migrate"))}`
	local migration = api("PUT", path, encode({ prefix = expect(prefix, "string", "the prefix of t:migrate") }), "application/json").json
	while migration.state == "running" do
		migration = api("GET", path).json
	end
	return if migration.state == "done" then migration.migrated else fail(`the migration failed at {migration.error}`)
end

function methods.eq(_: Options, ...: any)
	local actual, expected, message = ...
	if select("#", ...) < 2 then
		fail("t:eq takes the actual and the expected value")
	elseif is_equal(actual, expected, 0) then
		return
	end
	local about, got, wanted = if message then `{message}: ` else "", show(actual, ""), show(expected, "")
	if got == wanted and typeof(actual) ~= typeof(expected) then
		got, wanted = `the {typeof(actual)} {got}`, `the {typeof(expected)} {wanted}`
	end
	if #got <= SHORT and #wanted <= SHORT and not string.find(got .. wanted, "\n", 1, true) then
		fail(`{about}expected {wanted}, got {got}`)
	end
	if type(actual) == "string" and type(expected) == "string" then
		got, wanted = string.gsub(got, "\\n", "\\n\n"), string.gsub(wanted, "\\n", "\\n\n")
	end
	node.mismatch(wanted, got)
	fail(`{about}the values differ`)
end

for name, method in table.clone(methods) do
	methods[name] = function(t, ...)
		if type(t) ~= "table" or not rawget(t, "_expiries") then
			fail(`write t:{name} with a colon`)
		end
		return method(t, ...)
	end
end

-- `names` is nil while a test runs.
local names: { string }?, bodies: { (Options) -> () } = nil, {}

local function test(name: string, body: (Options) -> ())
	local known = names or fail("a test cannot contain another test")
	if table.find(known, expect(name, "string", "the name of a test")) then
		fail(`two tests are named {show(name, "")}`)
	end
	table.insert(bodies, expect(body, "function", "the second argument of test"))
	table.insert(known, name)
end

local function run(load_file: () -> ())
	names, bodies, mocks = {}, {}, {}
	load_file()
	local index = node.select(names)
	names = nil
	if index then
		if (bodies[index] :: any)(session()) == false then
			fail("the test returned false: check values with t:eq or assert")
		end
	end
end

local function unavailable(name: string): () -> ()
	return function()
		fail(`kvdb.{name} is for scripts: in a test, use t:get, t:set, t:now, t:call or t:request`)
	end
end

local replaced: Options = { json = table.clone(json), password = {} }
for name, value in kvdb do
	if type(value) == "function" and not table.find(PURE, name) then
		replaced[name] = unavailable(name)
	end
end
for library, functions in { json = { "get", "set" }, password = { "hash", "verify" } } do
	for _, name in functions do
		replaced[library][name] = unavailable(`{library}.{name}`)
	end
	table.freeze(replaced[library])
end

return test, run, replaced
