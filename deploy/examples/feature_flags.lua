-- Answers which features are on for a user: {"dark_mode":true,"new_checkout":false}
--
-- Each feature has a key, which is set with PUT /BUCKET/flag:dark_mode. Its value is `on`, `off`, or the
-- percentage of users for whom it is on.
--
-- The script is uploaded with `readonly`: it cannot write, and in return every node runs it, not only the
-- leader.
--
-- upload: ?readonly=true
-- try: ?user=kim

local user = kvdb.input({user = {"string", max = 100}}).user

local function is_on(name, setting)
  if setting == "on" then
    return true
  end
  -- A user always gets the same answer, and each feature is on for other users.
  local digest = kvdb.sha256(name .. ":" .. user)
  return tonumber(string.sub(digest, 1, 8), 16) % 100 < (tonumber(setting) or 0)
end

local entries = kvdb.list("flag:", {values = true})
local flags = {}
for _, entry in ipairs(entries) do
  local name = string.sub(entry[1], #"flag:" + 1)
  flags[name] = is_on(name, entry[2])
end
kvdb.header["content-type"] = "application/json"
kvdb.say(kvdb.json.encode(flags))
