local IMAGES = {["image/png"] = true, ["image/jpeg"] = true, ["image/webp"] = true}

kvdb.serve({
  ["POST /profile"] = function()
    local avatar = kvdb.files("avatar")[1]
    if avatar then
      if not IMAGES[avatar.type] then kvdb.respond(415, {error = "upload a PNG, JPEG or WebP image"}) end
      kvdb.set("avatar", avatar.body, {type = avatar.type})
    end
    kvdb.json.set("topics", kvdb.values("topic"))
    kvdb.respond(204)
  end,
  ["GET /avatar"] = function()
    local image, info = kvdb.get("avatar")
    if not image then kvdb.respond(404) end
    kvdb.header["content-type"] = info.type
    kvdb.print(image)
  end,
})
