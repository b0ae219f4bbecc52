-- `kvdb test` runs each test on a new bucket with the app.
local PASSWORD = "correct horse"

-- Returns a client that is signed in.
local function register(t: KvdbTest, name: string): KvdbTest
	local user = t:session()
	t:eq(user:request("POST", "/api/register", { form = { name = name, password = PASSWORD } }).status, 200)
	return user
end

local function login(t: KvdbTest, name: string, password: string): number
	return t:request("POST", "/api/login", { form = { name = name, password = password } }).status
end

local function post(user: KvdbTest, text: string): KvdbResponse
	return user:request("POST", "/api/notes", { form = { text = text } })
end

test("the page is served", function(t)
	local page = t:request("GET", "/")
	t:eq(page.status, 200)
	t:eq(page.headers["content-type"], "text/html; charset=utf-8")
end)

test("reading and posting need a login", function(t)
	t:eq(t:request("GET", "/api/notes").status, 401)
	t:eq(post(t, "Hello").status, 401)
	t:eq(t:list("note:"), {})
end)

test("others see notes come and go", function(t)
	local kim, ann = register(t, "kim"), register(t, "ann")
	local notes = ann:live("/api/notes")
	t:eq(assert(notes:next()).json, kvdb.json.empty_array)
	post(kim, "Hello")
	t:eq(assert(notes:next()).json, { { id = 1, author = "kim", text = "Hello", time = t:now() } })
	t:eq(notes:next(), nil)
	kim:request("DELETE", "/api/notes/1")
	t:eq(assert(notes:next()).json, kvdb.json.empty_array)
end)

test("the board shows the 50 newest notes, newest first", function(t)
	local kim = register(t, "kim")
	for n = 1, 51 do
		post(kim, `note {n}`)
	end
	local notes = kim:request("GET", "/api/notes").json
	t:eq({ #notes, notes[1].text, notes[50].text }, { 50, "note 51", "note 2" })
end)

test("a logout ends the stream", function(t)
	local kim = register(t, "kim")
	local notes = kim:live("/api/notes")
	t:eq(assert(notes:next()).status, 200)
	kim:request("POST", "/api/logout")
	t:eq(assert(notes:next()).status, 401)
	t:eq(notes:next(), nil)
end)

test("only its author removes a note", function(t)
	local kim, ann = register(t, "kim"), register(t, "ann")
	post(kim, "Hello")
	t:eq(ann:request("DELETE", "/api/notes/1").status, 403)
	t:eq(kim:request("DELETE", "/api/notes/1").status, 204)
	t:eq(t:get(kvdb.key("note", 1)), nil)
end)

test("a session expires after a week", function(t)
	local kim = register(t, "kim")
	t:advance("6d")
	t:eq(kim:request("GET", "/api/me").json, { name = "kim" })
	t:advance("1d")
	t:eq(t:list("session:"), {})
	t:eq(kim:request("GET", "/api/me").status, 401)
end)

test("ten wrong passwords lock an account for ten minutes", function(t)
	register(t, "kim")
	for _ = 1, 10 do
		t:eq(login(t, "kim", "wrong"), 401)
	end
	t:eq(login(t, "kim", PASSWORD), 429)
	t:advance("10m")
	t:eq(login(t, "kim", PASSWORD), 200)
end)
