-- Returns the user of the request's bearer token, or ends the call with an error status.
return function()
  local keys = kvdb.json.get("jwks") or kvdb.respond(503, {error = "no keys yet"})
  local token = (kvdb.req.headers.authorization or ""):match("^[Bb]earer (.+)")
  local claims, why = kvdb.jwt.verify(token,
    {algorithm = "RS256", key = keys, issuer = "https://id.example.com", audience = "my-api"})
  if not claims then kvdb.respond(401, {error = why}) end
  return claims.sub
end
