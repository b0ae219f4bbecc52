test("an API key works for one tenant only", function(t)
  local headers = {["x-api-key"] = t:call("new_key", {tenant = "acme"}).body}
  t:eq(t:request("PUT", "/acme/notes/a", {headers = headers, body = "x"}).status, 204)
  t:eq(t:request("PUT", "/globex/notes/a", {headers = headers, body = "x"}).status, 401)
  t:eq(t:request("GET", "/globex/notes", {headers = headers}).status, 401)
  t:eq(t:list("tenant:globex:"), {})
end)
