-- Keeps the best score of each player, and ranks the players.
--
--   ?action=submit&player=kim&score=42   {"player":"kim","best":42,"rank":1}
--   ?action=rank&player=kim              the same, or 404
--   ?action=top&n=10                     [{"player":"kim","score":42}]
--
-- It needs a counted index, which finds a rank without reading the better players. Ties are ordered by name, from z.
--
--   kvdb index create BUCKET scores score --prefix player: --counted
--
-- try: ?action=submit&player=kim&score=42

local scores = kvdb.index("scores")

local function player()
  local name = kvdb.input({player = {"string", max = 32, pattern = "[%w_-]+"}}).player
  return "player:" .. name, name
end

local actions = {}

function actions.rank()
  local key = player()
  local best = kvdb.json.get(key) or kvdb.abort(404, "no such player")
  return {player = best.player, best = best.score, rank = scores:rank(key, {}, {reverse = true})}
end

function actions.submit()
  local key, name = player()
  local best, score = kvdb.json.get(key), kvdb.input({score = {"integer", min = 0, max = 999999999999}}).score
  if not best or score > best.score then
    kvdb.json.set(key, {player = name, score = score}, {ttl = 0})
  end
  return actions.rank()
end

function actions.top()
  return scores:list({}, {reverse = true, limit = kvdb.input({n = {"integer", min = 1, max = 100}}).n})
end

local input = kvdb.input({action = {"string", one_of = {"submit", "rank", "top"}}})
kvdb.respond(200, actions[input.action]())
