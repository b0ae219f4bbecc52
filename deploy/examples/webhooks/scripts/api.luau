local function is_signed(id, time, signatures)
  if not (id and tonumber(time) and signatures) then return false end
  local key = assert(kvdb.base64.decode((kvdb.secret("HOOK_KEY"):gsub("^whsec_", ""))))
  local mac = kvdb.hex.decode(kvdb.hmac(key, `{id}.{time}.{kvdb.req.body}`))
  for _, signature in signatures:split(" ") do
    if kvdb.equal(signature, "v1," .. kvdb.base64.encode(mac)) then
      return math.abs(os.time() - tonumber(time)) <= 300
    end
  end
  return false
end

kvdb.serve({
  ["POST /hooks/payments"] = function()
    local headers = kvdb.req.headers
    local id = headers["webhook-id"]
    if not is_signed(id, headers["webhook-timestamp"], headers["webhook-signature"]) then kvdb.respond(401) end
    local amount = kvdb.input({amount = "number?"}, kvdb.req.json).amount -- only the body is signed, not the query
    -- Acknowledge events without an amount too, or the sender would retry them.
    if amount and not kvdb.get(kvdb.key("event", id)) then
      kvdb.set(kvdb.key("event", id), "", {ttl = 7 * 86400})
      kvdb.incr("revenue", amount)
    end
    kvdb.respond(204)
  end,
})
