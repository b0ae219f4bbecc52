test("a seat is sold once, as a number or as text", function(t)
  local token = t:token({name = "checkout", permissions = {"execute"}})
  t:eq(t:call("sell", {}, {as = token, json = {buyer = "kim", seats = {7}}}).status, 200)
  t:eq(t:call("sell", {}, {as = token, json = {buyer = "ann", seats = {"7"}}}).status, 409)
  t:eq(t:call("sold", {}, {as = token}).json, {{buyer = "kim", seat = 7}})
end)

test("other callers cannot sell", function(t)
  for _, caller in {"anonymous", "write", t:token({name = "reports", permissions = {"execute"}})} do
    t:eq(t:call("sell", {}, {as = caller, json = {buyer = "eve", seats = {7}}}).status, 403)
  end
end)
