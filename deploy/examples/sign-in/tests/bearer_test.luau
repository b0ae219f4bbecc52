local provider = require("./provider")

test("only a current token for this API is accepted", function(t)
  local function me(token) return t:request("GET", "/api/me", {headers = {authorization = "Bearer " .. token}}).json end
  t:mock("provider", {json = provider.keys})
  t:advance()
  local token = provider.token("my-api")
  t:eq(me(token), {user = "kim"})
  t:eq(me(provider.token("another-api")), {error = "the token is for another audience"})
  t:advance("10m")
  t:eq(me(token), {error = "the token has expired"})
end)
