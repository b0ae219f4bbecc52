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

local function article(title: string): any
	return { article = { title = title, description = "About it", body = "Text", tagList = { "news" } } }
end

test("a username is taken regardless of case, and the attempt leaves nothing behind", function(t)
	register(t, "kim")
	local before = t:list()
	local user = { username = "KIM", email = "other@example.com", password = "correct horse" }
	t:eq(t:request("POST", "/api/users", { json = { user = user } }).status, 422)
	t:eq(t:list(), before)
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
	ann("POST", "/articles", article("First"))
	bob("POST", "/articles", article("Other"))
	ann("POST", "/articles", article("Second"))
	kim("POST", "/profiles/ann/follow")
	local feed = kim("GET", "/articles/feed").json.articles
	t:eq({ #feed, feed[1].title, feed[2].title }, { 2, "Second", "First" })
end)

test("only its author deletes an article", function(t)
	local kim, ann = register(t, "kim"), register(t, "ann")
	local path = `/articles/{kim("POST", "/articles", article("Mine")).json.article.slug}`
	t:eq(ann("DELETE", path).status, 403)
	t:eq(ann("POST", `{path}/favorite`).json.article.favoritesCount, 1)
	kim("DELETE", path)
	t:eq(ann("GET", path).status, 404)
	t:eq(ann("GET", "/articles?favorited=ann").json.articlesCount, 0)
end)
