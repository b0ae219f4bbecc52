local form = {name = "talk.mp4", size = 50000000}

test("a confirmed upload can be downloaded", function(t)
  t:mock("files")
  local id = t:request("POST", "/files", {form = form}).json.id
  t:eq(t:request("POST", `/files/{id}/confirm`).status, 204)
  assert(t:request("GET", `/files/{id}`).headers.location:find("X-Amz-Signature=", 1, true))
  t:eq(#t:jobs(), 0)
end)

test("an abandoned upload is deleted", function(t)
  local requests = t:mock("files")
  local id = t:request("POST", "/files", {form = form}).json.id
  t:advance("25h")
  t:eq({requests[1].method, requests[1].path}, {"DELETE", "/" .. id})
end)
