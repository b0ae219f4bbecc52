local secret, input = kvdb.uuid(), kvdb.input({tenant = "string"})
kvdb.set(kvdb.key("tenant", input.tenant, "apikey", kvdb.sha256(secret)), kvdb.now())
kvdb.print(secret)
