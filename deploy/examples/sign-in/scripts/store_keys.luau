local response = kvdb.job.response
assert(response.status == 200 and response.json and response.json.keys, response.error or "no key set")
kvdb.json.set("jwks", response.json, {ttl = 0})
