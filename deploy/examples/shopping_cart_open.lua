-- Opens a shopping cart for anybody, and answers a token that is valid for a week and for this cart only.
--
-- The script is uploaded with `run_as=owner`: it may do everything in the bucket, although its callers may do
-- nothing. With the token, it gives them a small part of its permissions. The bucket needs a `signing_key`.
--
-- upload: ?run_as=owner

local token = kvdb.access_token({
  prefix = "cart:" .. kvdb.uuid() .. ":",
  -- The token is valid for keys that begin with the prefix, and for one script.
  permissions = {"read", "write", "delete", "enumerate", "execute:shopping_cart"},
  ttl = 7 * 24 * 60 * 60,
})
-- The token is valid as soon as the caller gets this answer, because the call is committed first.
kvdb.print(token)
