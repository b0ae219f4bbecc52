kvdb.send("provider", {method = "GET", path = "/jwks"}, {reply = "store_keys"})
