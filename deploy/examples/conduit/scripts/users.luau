local jwt = require("./lib/jwt")
local request = require("./lib/request")
local store = require("./lib/store")

export type User = { id: number, username: string, email: string, hash: string, bio: string?, image: string? }
type Path = { username: string }

local TRIES_MAX = 10
local TRIES_SECONDS = 600

local users = {}

local function get(id: number?): User?
	return id and kvdb.json.get(kvdb.key("user", id))
end

-- Returns the caller, if it has sent a token.
function users.caller(): User?
	local token = string.match(kvdb.req.headers.authorization or "", "^Token (.+)$")
	return token and (get(jwt.verify(token)) or request.fail(401, "token", "is invalid"))
end

function users.authenticate(): User
	return users.caller() or request.fail(401, "token", "is missing")
end

function users.profile(id: number, caller: User?): { [string]: any }
	local user = get(id) :: User
	return {
		username = user.username,
		bio = user.bio or kvdb.json.null,
		image = user.image or kvdb.json.null,
		following = caller ~= nil and kvdb.get(kvdb.key("follow", caller.id, id)) ~= nil,
	}
end

local function render(user: User): { user: any }
	local shown = users.profile(user.id, nil)
	shown.following, shown.email, shown.token = nil, user.email, jwt.issue(user.id)
	return { user = shown }
end

-- Accepts only ASCII, so that `string.lower` folds an address as its index does.
local function read_email(sent: any, old: string?): string
	local email = request.changed(sent, "email", 254, old)
	return string.match(email, "^[!-?A-~]+@[%w.-]+$") or request.fail(422, "email", "is invalid")
end

-- Applies the request to a new or existing user.
local function save(user: any): { user: any }
	local sent = request.object("user")
	user.username, user.email = request.changed(sent, "username", 64, user.username), read_email(sent, user.email)
	for _, field in { "bio", "image" } do
		if sent[field] ~= nil then
			local is_cleared = sent[field] == "" or sent[field] == kvdb.json.null
			user[field] = if is_cleared then nil else request.required(sent, field, 4096)
		end
	end
	if sent.password ~= nil or not user.hash then
		if #request.required(sent, "password", 1024) < 8 then
			request.fail(422, "password", "must have at least 8 bytes")
		end
		user.hash = kvdb.password.hash(sent.password)
	end
	local ok, err = pcall(kvdb.json.set, kvdb.key("user", user.id), user)
	-- Each unique index has the name of its field.
	return if ok then render(user) else request.fail(409, kvdb.duplicate(err) or error(err), "has already been taken")
end

function users.register()
	kvdb.respond(201, save({ id = store.next_id("user") }))
end

function users.login(): { user: any }
	local sent = request.object("user")
	local email, password = read_email(sent), request.required(sent, "password", 1024)
	local user, counter = kvdb.index("email"):get(email), kvdb.key("tries", string.lower(email))
	local tries = kvdb.json.get(counter) or 0
	if tries >= TRIES_MAX then
		request.fail(429, "credentials", "were tried too often")
	end
	if not kvdb.password.verify(password, user and user.hash) then
		kvdb.json.set(counter, tries + 1, { ttl = TRIES_SECONDS })
		kvdb.commit()
		request.fail(401, "credentials", "invalid")
	end
	return render(user)
end

function users.show(): { user: any }
	return render(users.authenticate())
end

function users.update(): { user: any }
	return save(users.authenticate())
end

local function named(p: Path): User
	return kvdb.index("username"):get(p.username) or request.fail(404, "profile", "not found")
end

function users.show_profile(p: Path): { profile: any }
	return { profile = users.profile(named(p).id, users.caller()) }
end

function users.follow(p: Path): { profile: any }
	kvdb.json.set(kvdb.key("follow", users.authenticate().id, named(p).id), named(p).id)
	return users.show_profile(p)
end

function users.unfollow(p: Path): { profile: any }
	kvdb.delete(kvdb.key("follow", users.authenticate().id, named(p).id))
	return users.show_profile(p)
end

return users
