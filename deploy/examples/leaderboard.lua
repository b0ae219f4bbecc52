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

kvdb.strict()

local SCORE_MAX, TOP_MAX = 999999999999, 100

local scores = kvdb.index("scores")

local function whole(name, min, max)
  local number = tonumber(kvdb.var[name] or "")
  if not number or number % 1 ~= 0 or number < min or number > max then
    kvdb.abort(400, string.format("%s: a whole number from %d to %d", name, min, max))
  end
  return number
end

local function player()
  local name = string.match(kvdb.var.player or "", "^[%w_-]+$")
  if not name or #name > 32 then
    kvdb.abort(400, "player: 1 to 32 letters, digits, _ and -")
  end
  return "player:" .. name
end

local actions = {}

function actions.rank()
  local best = kvdb.json.get(player()) or kvdb.abort(404, "no such player")
  return {player = best.player, best = best.score, rank = scores:rank(player(), {}, {reverse = true})}
end

function actions.submit()
  local best, score = kvdb.json.get(player()), whole("score", 0, SCORE_MAX)
  if not best or score > best.score then
    kvdb.json.set(player(), {player = kvdb.var.player, score = score}, {ttl = 0})
  end
  return actions.rank()
end

function actions.top()
  return scores:list({}, {reverse = true, limit = whole("n", 1, TOP_MAX)})
end

local action = actions[kvdb.var.action] or kvdb.abort(400, "action: submit, rank or top")
kvdb.respond(200, action())
