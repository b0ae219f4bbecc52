-- A service for short links.
--
--   ?url=https://example.com/a/long/one   answers a code of six letters
--   ?code=…                               redirects to the URL, and counts the call in `hits:CODE`
--
-- try: ?url=https://example.com/

local LETTERS = "abcdefghijkmnpqrstuvwxyz23456789"

local function follow(code)
  local url = #code <= 16 and string.match(code, "^%w+$") and kvdb.get("url:" .. code)
  if not url then
    kvdb.abort(404, "no such code")
  end
  -- A redirect has a status below 400, so the count is kept.
  kvdb.incr("hits:" .. code, 1, {ttl = 0})
  kvdb.redirect(url)
end

local function draw()
  local code = ""
  for _ = 1, 6 do
    local n = math.random(#LETTERS)
    code ..= string.sub(LETTERS, n, n)
  end
  return code
end

local function shorten(url)
  local code
  repeat
    code = draw()
  until not kvdb.get("url:" .. code)
  -- An expired code could be drawn again, and old links would lead to another URL.
  kvdb.set("url:" .. code, url, {ttl = 0})
  kvdb.print(code)
end

local code = kvdb.input({code = "string?"}).code
if code then
  follow(code)
else
  -- Refuse `javascript:` URLs, and characters that could end the header.
  shorten(kvdb.input({url = {"string", max = 2000, pattern = "https?://%w[%w%p]*"}}).url)
end
