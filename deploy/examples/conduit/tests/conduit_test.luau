-- Returns a function that sends requests with a new user's token.
local function register(t: KvdbTest, name: string): (string, string, any?) -> KvdbResponse
	t:secret("JWT_KEY", "only for tests")
	local user = { username = name, email = `{name}@example.com`, password = "correct horse" }
	local response = t:request("POST", "/api/users", { json = { user = user } })
	t:eq(response.status, 201)
	return function(method, path, json)
		local headers = { authorization = `Token {response.json.user.token}` }
		return t:request(method, `/api{path}`, { json = json, headers = headers })
	end
end

local function article(title: string, tags: { string }?): any
	return { article = { title = title, description = "About it", body = "Text", tagList = tags or { "news" } } }
end

local function titles(response: KvdbResponse): string
	local all = ""
	for _, listed in response.json.articles do
		assert(listed.body == nil, "a list has no bodies")
		all ..= listed.title
	end
	return `{all}/{response.json.articlesCount}`
end

test("a username is taken regardless of case, and the attempt leaves nothing behind", function(t)
	register(t, "kim")
	local before = t:list()
	local user = { username = "KIM", email = "other@example.com", password = "correct horse" }
	local response = t:request("POST", "/api/users", { json = { user = user } })
	t:eq({ response.status, response.json.errors }, { 409, { username = { "has already been taken" } } })
	t:eq(t:list(), before)
end)

test("an address is taken until its user changes it", function(t)
	local kim, ann = register(t, "kim"), register(t, "ann")
	local change = { user = { email = "Kim@example.com" } }
	t:eq(ann("PUT", "/user", change).json.errors, { email = { "has already been taken" } })
	t:eq(kim("PUT", "/user", change).status, 200)
	kim("PUT", "/user", { user = { email = "new@example.com" } })
	t:eq(ann("PUT", "/user", change).status, 200)
end)

test("an error names its field", function(t)
	local kim = register(t, "kim")
	local function failure(response: KvdbResponse): string
		return `{response.status} {(next(response.json.errors))}`
	end
	for field, value in { username = "", email = "kim@", password = "short", bio = string.rep("x", 4097) } do
		t:eq(failure(kim("PUT", "/user", { user = { [field] = value } })), `422 {field}`)
	end
	t:eq(failure(kim("POST", "/articles", article(""))), "422 title")
	t:eq(failure(kim("POST", "/articles", article("A", { "" }))), "422 tagList")
	t:eq(failure(kim("GET", "/articles/a-1")), "404 article")
	t:eq(failure(kim("GET", "/profiles/ann")), "404 profile")
	t:eq(failure(t:request("GET", "/api/user")), "401 token")
end)

test("lists are filtered, counted and paged", function(t)
	local kim, ann = register(t, "kim"), register(t, "ann")
	kim("POST", "/articles", article("A", { "x", "y" }))
	ann("POST", "/articles", article("B", { "x" }))
	kim("POST", "/articles", article("C", {}))
	kim("POST", "/articles", article("D", { "x" }))
	for _, slug in { "d-4", "a-1", "b-2" } do
		ann("POST", `/articles/{slug}/favorite`)
	end
	for query, expected in {
		["limit=2&offset=1"] = "CB/4",
		["offset=4"] = "/4",
		["tag=x&offset=1"] = "BA/3",
		["author=KIM&limit=2"] = "DC/3",
		["tag=x&author=kim"] = "DA/2",
		["tag=x&author=nobody"] = "/0",
		["favorited=ann&offset=1"] = "BA/3",
		["favorited=ann&author=kim&offset=1"] = "A/2",
		["favorited=ann&tag=y"] = "A/1",
		["favorited=nobody"] = "/0",
	} do
		t:eq(titles(ann("GET", `/articles?{query}`)), expected, query)
	end
	t:eq(ann("GET", "/tags").json.tags, { "x", "y" })
	kim("PUT", "/articles/a-1", { article = { tagList = { "z" } } })
	t:eq(ann("DELETE", "/articles/d-4/favorite").json.article.favoritesCount, 0)
	t:eq(titles(ann("GET", "/articles?favorited=ann&tag=x")), "B/1")
	t:eq(ann("GET", "/tags").json.tags, { "x", "z" })
end)

test("a token expires after 30 days, and with its signing key", function(t)
	local kim = register(t, "kim")
	t:advance("29d")
	t:eq(kim("GET", "/user").json.user.username, "kim")
	local ann = register(t, "ann")
	t:advance("1d")
	t:eq({ kim("GET", "/user").status, ann("GET", "/user").status }, { 401, 200 })
	t:secret("JWT_KEY", "another")
	t:eq(ann("GET", "/user").status, 401)
end)

test("the feed has the articles of followed authors, newest first", function(t)
	local kim, ann, bob = register(t, "kim"), register(t, "ann"), register(t, "bob")
	ann("POST", "/articles", article("A"))
	bob("POST", "/articles", article("B"))
	ann("POST", "/articles", article("C"))
	kim("POST", "/profiles/ann/follow")
	t:eq(titles(kim("GET", "/articles/feed")), "CA/2")
	kim("POST", "/profiles/bob/follow")
	t:eq(titles(kim("GET", "/articles/feed?offset=1&limit=1")), "B/3")
	kim("DELETE", "/profiles/ann/follow")
	t:eq(titles(kim("GET", "/articles/feed")), "B/1")
end)

test("only its author deletes an article", function(t)
	local kim, ann = register(t, "kim"), register(t, "ann")
	local path = `/articles/{kim("POST", "/articles", article("Mine")).json.article.slug}`
	t:eq(ann("DELETE", path).status, 403)
	t:eq(ann("POST", `{path}/favorite`).json.article.favoritesCount, 1)
	t:eq(ann("POST", `{path}/comments`, { comment = { body = "Nice" } }).status, 201)
	kim("DELETE", path)
	t:eq(t:list("comment:"), {})
	t:eq(ann("GET", path).status, 404)
	t:eq(ann("GET", "/articles?favorited=ann").json.articlesCount, 0)
end)
