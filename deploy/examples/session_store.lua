-- Sessions that expire after half an hour without use.
--
--   ?action=start&user=kim   starts a session and answers its id, which nobody can guess
--   ?action=user&id=…        answers kim and starts the half hour again; 404 if the session has expired
--   ?action=end&id=…         ends the session
--
-- try: ?action=start&user=kim

kvdb.strict()

local SECONDS = 30 * 60

local function key()
  -- Check a parameter before it becomes part of a key.
  local id = string.match(kvdb.var.id or "", "^[%w-]+$")
  if not id or #id > 64 then
    kvdb.abort(400, "id: what `start` answered")
  end
  return "session:" .. id
end

local actions = {}

function actions.start()
  local user = string.match(kvdb.var.user or "", "^[%w@._-]+$")
  if not user or #user > 100 then
    kvdb.abort(400, "user: 1 to 100 letters, digits and @ . _ -")
  end
  -- This example believes the caller. Check a password here.
  local id = kvdb.uuid()
  kvdb.set("session:" .. id, user, {ttl = SECONDS})
  kvdb.print(id)
end

actions["user"] = function()
  local key = key()
  local user = kvdb.get(key)
  if not user then
    kvdb.abort(404, "no such session")
  end
  kvdb.set(key, user, {ttl = SECONDS})
  kvdb.print(user)
end

actions["end"] = function()
  kvdb.delete(key())
  kvdb.say("ended")
end

local action = actions[kvdb.var.action]
if not action then
  kvdb.abort(400, "action: start, user or end")
end
action()
