local bearer = require("./bearer")

local ISSUER, CLIENT = "https://id.example.com", "my-app"
local AUTHORIZE_URL = "https://id.example.com/authorize"
local MODE = "query" -- or "form_post"
local CALLBACK = kvdb.req.base .. "/auth/callback"

local function session(id) return kvdb.key("session", kvdb.sha256(id or "")) end

-- The state, the nonce and the PKCE verifier are derived from a random seed in this browser's cookie.
local function start()
  local seed = kvdb.uuid()
  kvdb.cookie("login", seed, {ttl = 600, same_site = if MODE == "form_post" then "none" else "lax"})
  local challenge = kvdb.base64.encode_url((kvdb.hex.decode(kvdb.sha256(kvdb.hmac(seed, "verifier")))))
  kvdb.redirect(`{AUTHORIZE_URL}?response_type=code&response_mode={MODE}&scope=openid`
    .. `&client_id={CLIENT}&redirect_uri={kvdb.url.encode(CALLBACK)}`
    .. `&state={kvdb.hmac(seed, "state")}&nonce={kvdb.hmac(seed, "nonce")}`
    .. `&code_challenge={challenge}&code_challenge_method=S256`)
end

local function finish()
  local seed, input = kvdb.req.cookies.login, kvdb.input({code = "string?", state = "string?"})
  if not (seed and input.code and kvdb.equal(input.state, kvdb.hmac(seed, "state"))) then
    kvdb.respond(400, {error = "start the sign-in again"})
  end
  local keys = kvdb.fetch("provider", {path = "/jwks"})
  if keys.status ~= 200 then kvdb.respond(502, {error = "the provider is unavailable"}) end
  local tokens = kvdb.fetch("provider", {path = "/token", form = {
    grant_type = "authorization_code", code = input.code, redirect_uri = CALLBACK,
    code_verifier = kvdb.hmac(seed, "verifier"),
    client_id = CLIENT, client_secret = kvdb.secret_reference("CLIENT_SECRET"),
  }})
  local claims, why = kvdb.jwt.verify(tokens.json and tokens.json.id_token,
    {algorithm = "RS256", key = keys.json, issuer = ISSUER, audience = CLIENT})
  if not claims or not kvdb.equal(claims.nonce, kvdb.hmac(seed, "nonce")) then
    kvdb.log("sign-in failed: ", tokens.error or why or "wrong nonce")
    kvdb.respond(401, {error = "the sign-in failed"})
  end
  local id = kvdb.uuid()
  kvdb.set(session(id), claims.sub, {ttl = 86400})
  kvdb.cookie("sid", id, {ttl = 86400})
  kvdb.cookie("login", nil)
  kvdb.redirect("/me", 303)
end

kvdb.serve({
  ["GET /auth/login"] = start,
  ["GET /auth/callback"] = finish,
  ["POST /auth/callback"] = finish,
  ["GET /me"] = function()
    return {user = kvdb.get(session(kvdb.req.cookies.sid)) or kvdb.respond(401)}
  end,
  ["GET /api/me"] = function() return {user = bearer()} end,
})
