local provider = require("./provider")

local function callback(t: KvdbTest, query: any): number
	return t:request("GET", "/auth/callback", { query = query }).status
end

local function me(t: KvdbTest): KvdbResponse
	return t:request("GET", "/api/me")
end

test("a sign-in exchanges the code once, and starts a session of a week", function(t)
	local query, exchanges = provider.authorize(t, { sub = "7", name = "Kim" })
	t:eq(callback(t, query), 303)
	t:eq(#exchanges, 1)
	t:eq({ exchanges[1].form.code, exchanges[1].form.client_secret }, { "abc", "the client's secret" })
	t:eq(me(t).json, { id = "7", name = "Kim", teams = kvdb.json.empty_array })
	t:eq(callback(t, query), 400)
	t:advance("8d")
	t:eq(me(t).status, 401)
end)

test("another site may post to the callback, and nowhere else", function(t)
	local post = { form = provider.authorize(t, { sub = "kim" }), headers = { origin = "https://id.example.com" } }
	t:eq(t:request("POST", "/auth/callback", post).status, 303)
	t:eq(me(t).json.name, "kim")
	t:eq(t:request("POST", "/api/teams?name=acme", post).status, 403)
end)

test("only the browser that began a sign-in can finish it", function(t)
	local query, exchanges = provider.authorize(t, { sub = "kim" })
	local other = t:session()
	t:eq(callback(other, query), 400)
	other:request("GET", "/auth/start")
	t:eq(callback(other, query), 400)
	t:eq(#exchanges, 0)
end)

test("a token for another client, issuer or attempt starts no session", function(t)
	for _, claim in { "aud", "iss", "nonce" } do
		t:eq(callback(t, (provider.authorize(t, { sub = "kim", [claim] = "other" }))), 401, claim)
	end
	t:eq(t:list("session:"), {})
end)

test("a cancelled or failed sign-in leaves the session as it is", function(t)
	local kim = provider.sign_in(t, "kim")
	local query = provider.authorize(kim, { sub = "lee" })
	t:eq(callback(kim, { error = "access_denied", state = query.state }), 400)
	t:mock("oidc_token", { status = 0 })
	t:eq(callback(kim, query), 502)
	t:eq(me(kim).json.name, "kim")
end)

test("OIDC_SCOPE replaces the default scope", function(t)
	local function scope(): string?
		return string.match(t:request("GET", "/auth/start").headers.location, "&scope=([^&]+)")
	end
	provider.authorize(t, { sub = "kim" })
	t:eq(scope(), "openid%20profile")
	t:secret("OIDC_SCOPE", "openid")
	t:eq(scope(), "openid")
end)

test("a provider's error starts no session, and does not reach the browser", function(t)
	for _, failure in { { status = 401, body = '{"error":"invalid_client"}' }, { status = 200, body = "invalid_client" } } do
		local query = provider.authorize(t, { sub = "kim" })
		t:mock("oidc_token", failure)
		local response = t:request("GET", "/auth/callback", { query = query })
		t:eq(response.status, 502)
		t:eq(string.match(response.body, "invalid_client"), nil)
	end
	t:eq(t:list("session:"), {})
end)

test("signing out revokes the cookie", function(t)
	local kim = provider.sign_in(t, "kim")
	t.cookies.sid = kim.cookies.sid
	t:eq(me(t).status, 200)
	kim:request("DELETE", "/api/session")
	t:eq(me(t).status, 401)
end)
