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

-- Finds a user by "email" or "username".
function users.find(field: string, value: string): User?
	return get(#value <= 254 and kvdb.json.get(kvdb.key(field, string.lower(value))) or nil)
end

-- Returns the caller, if it has sent a token.
function users.caller(): User?
	local token = string.match(kvdb.req.headers.authorization or "", "^Token (.+)$")
	return token and (get(jwt.verify(token)) or request.fail(401, "the token is invalid"))
end

function users.authenticate(): User
	return users.caller() or request.fail(401, "sign in first")
end

function users.profile(id: number, caller: User?): { [string]: any }
	local user = get(id) :: User
	return {
		username = user.username,
		bio = user.bio or kvdb.json.null,
		image = user.image or kvdb.json.null,
		following = caller ~= nil and store.has("follows", caller.id, id),
	}
end

local function render(user: User): { user: any }
	local shown = users.profile(user.id, nil)
	shown.following, shown.email, shown.token = nil, user.email, jwt.issue(user.id)
	return { user = shown }
end

-- Changes a unique field. The call is one transaction, so two users cannot take the same value.
local function claim(user: any, field: string, value: string?)
	if not value then
		return
	end
	local other = users.find(field, value)
	if other and other.id ~= user.id then
		request.fail(422, `{field} is taken`)
	end
	if user[field] then
		kvdb.delete(kvdb.key(field, string.lower(user[field])))
	end
	kvdb.json.set(kvdb.key(field, string.lower(value)), user.id)
	user[field] = value
end

function users.register()
	local sent, user = request.object("user"), { id = store.next_id("user") } :: any
	claim(user, "username", request.required(sent, "username", 64))
	claim(user, "email", request.required(sent, "email", 254))
	user.hash = kvdb.password.hash(request.required(sent, "password", 1024))
	kvdb.json.set(kvdb.key("user", user.id), user)
	kvdb.respond(201, render(user))
end

function users.login(): { user: any }
	local sent = request.object("user")
	local email, password = request.required(sent, "email", 254), request.required(sent, "password", 1024)
	local user, counter = users.find("email", email), kvdb.key("tries", string.lower(email))
	local tries = kvdb.json.get(counter) or 0
	if tries >= TRIES_MAX then
		request.fail(429, "too many attempts")
	end
	if not kvdb.password.verify(password, user and user.hash) then
		kvdb.json.set(counter, tries + 1, { ttl = TRIES_SECONDS })
		kvdb.commit()
		request.fail(401, "email or password is wrong")
	end
	return render(user :: User)
end

function users.show(): { user: any }
	return render(users.authenticate())
end

function users.update(): { user: any }
	local user, sent = users.authenticate(), request.object("user")
	claim(user, "username", request.optional(sent, "username", 64))
	claim(user, "email", request.optional(sent, "email", 254))
	for _, field in { "bio", "image" } do
		local is_cleared = sent[field] == "" or sent[field] == kvdb.json.null
		user[field] = if is_cleared then nil else request.optional(sent, field, 4096) or user[field]
	end
	-- Front ends send an empty password to keep it.
	if sent.password and sent.password ~= "" then
		user.hash = kvdb.password.hash(request.required(sent, "password", 1024))
	end
	kvdb.json.set(kvdb.key("user", user.id), user)
	return render(user)
end

local function named(p: Path): User
	return users.find("username", p.username) or request.fail(404, "no such user")
end

function users.show_profile(p: Path): { profile: any }
	return { profile = users.profile(named(p).id, users.caller()) }
end

function users.follow(p: Path): { profile: any }
	store.add("follows", users.authenticate().id, named(p).id)
	return users.show_profile(p)
end

function users.unfollow(p: Path): { profile: any }
	store.remove("follows", users.authenticate().id, named(p).id)
	return users.show_profile(p)
end

return users
