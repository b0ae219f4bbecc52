test("a form has topics and an avatar", function(t)
  local avatar = {name = "me.png", type = "image/png", body = "\137PNG"}
  t:request("POST", "/profile", {form = {topic = {"tea", "chess"}}, files = {avatar = avatar}})
  t:eq(t:get("topics"), '["tea","chess"]')
  t:eq(t:request("GET", "/avatar").body, "\137PNG")
  avatar.type = "text/html"
  t:eq(t:request("POST", "/profile", {files = {avatar = avatar}}).status, 415)
end)
