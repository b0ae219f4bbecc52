test("a signed event counts once", function(t)
  t:secret("HOOK_KEY", "whsec_" .. kvdb.base64.encode("test key"))
  local time = os.time()
  local function post(id, body, signed)
    local mac = kvdb.hex.decode(kvdb.hmac("test key", `{id}.{time}.{signed or body}`))
    local headers = {["webhook-id"] = id, ["webhook-timestamp"] = tostring(time),
      ["webhook-signature"] = "v1," .. kvdb.base64.encode(mac)}
    return t:request("POST", "/hooks/payments", {headers = headers, body = body}).status
  end
  local paid = '{"amount":900}'
  t:eq({post("e1", paid), post("e1", paid), post("e2", '{"type":"ping"}')}, {204, 204, 204})
  t:eq(post("e3", '{"amount":1}', paid), 401)
  t:eq(t:get("revenue"), "900")
  t:advance("10m")
  t:eq(post("e4", paid), 401)
end)
