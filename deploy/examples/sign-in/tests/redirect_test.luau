local provider = require("./provider")

test("the callback starts a session", function(t)
  t:eq(t:request("GET", "/auth/callback", {query = provider.authorize(t)}).status, 303)
  t:eq(t:request("GET", "/me").json, {user = "kim"})
end)

test("another browser cannot use the callback", function(t)
  local query, other = provider.authorize(t), t:session()
  other:request("GET", "/auth/login")
  t:eq(other:request("GET", "/auth/callback", {query = query}).status, 400)
end)
