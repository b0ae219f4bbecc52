local key, provider = require("./key"), {}

provider.keys = {keys = {{kty = "RSA", e = "AQAB", n = key.modulus}}}

function provider.token(audience, nonce)
  local claims = {iss = "https://id.example.com", aud = audience, sub = "kim", nonce = nonce}
  return kvdb.jwt.sign(claims, {algorithm = "RS256", key = key.pem, ttl = 300})
end

-- Starts a sign-in, and returns the parameters with which the provider would call back.
function provider.authorize(t)
  t:secret("CLIENT_SECRET", "test")
  local url = t:request("GET", "/auth/login").headers.location
  t:mock("provider", function(request)
    if request.path == "/jwks" then return {json = provider.keys} end
    return {json = {id_token = provider.token("my-app", url:match("nonce=(%x+)"))}}
  end)
  return {code = "abc", state = url:match("state=(%x+)")}
end

return provider
