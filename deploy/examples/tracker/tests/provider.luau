-- A mock of the OpenID provider.
local key = require("./key")

local SECRETS = {
	OIDC_ISSUER = "https://id.example.com",
	OIDC_AUTHORIZE_URL = "https://id.example.com/authorize",
	OIDC_RESPONSE_MODE = "query",
	OIDC_CLIENT_ID = "tracker",
	OIDC_CLIENT_SECRET = "the client's secret",
}

local provider = {}

-- Starts a sign-in that will yield a token with these claims, and by default valid others.
-- Returns the parameters of the callback, and a list that collects the requests for tokens.
function provider.authorize(t: KvdbTest, claims: { [string]: any }): ({ code: string?, state: string? }, { any })
	for name, value in SECRETS do
		t:secret(name, value)
	end
	local url = t:request("GET", "/auth/start").headers.location
	local all = { iss = SECRETS.OIDC_ISSUER, aud = SECRETS.OIDC_CLIENT_ID, nonce = string.match(url, "nonce=([^&]+)") }
	for name, value in claims do
		all[name] = value
	end
	t:mock("oidc_keys", { json = { keys = { { kty = "RSA", e = "AQAB", n = key.modulus } } } })
	local token = kvdb.jwt.sign(all, { algorithm = "RS256", key = key.pem, ttl = 300 })
	local exchanges = t:mock("oidc_token", { json = { id_token = token } })
	return { code = "abc", state = string.match(url, "state=([^&]+)") }, exchanges
end

-- Returns a new browser in which the user is signed in.
function provider.sign_in(t: KvdbTest, user: string): KvdbTest
	local browser = t:session()
	local query = provider.authorize(browser, { sub = user })
	t:eq(browser:request("GET", "/auth/callback", { query = query }).status, 303)
	return browser
end

return provider
