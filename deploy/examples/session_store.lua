-- Sessions that expire after half an hour without use.
--
--   ?action=start&user=kim   starts a session and answers its id, which nobody can guess
--   ?action=user&id=…        answers kim and starts the half hour again; 404 if the session has expired
--   ?action=end&id=…         ends the session
--
-- try: ?action=start&user=kim

local SECONDS = 30 * 60

local function key()
  return "session:" .. kvdb.input({id = {"string", max = 64, pattern = "[%w-]+"}}).id
end

local actions = {}

function actions.start()
  local user = kvdb.input({user = {"string", max = 100, pattern = "[%w@._-]+"}}).user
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

local input = kvdb.input({action = {"string", one_of = {"start", "user", "end"}}})
actions[input.action]()
