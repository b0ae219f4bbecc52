-- JSON Web Tokens, signed with HMAC-SHA-256.
local SECONDS = 30 * 86400
local HEADER = kvdb.base64.encode_url('{"alg":"HS256","typ":"JWT"}')

local jwt = {}

local function sign(payload: string): string
	local signed = `{HEADER}.{payload}`
	local signature = kvdb.hex.decode(kvdb.hmac(kvdb.secret("JWT_KEY"), signed))
	return `{signed}.{kvdb.base64.encode_url(signature)}`
end

function jwt.issue(user: number): string
	local claims = kvdb.json.encode({ sub = tostring(user), exp = os.time() + SECONDS })
	return sign(kvdb.base64.encode_url(claims))
end

-- Returns the user of a valid token.
function jwt.verify(token: string): number?
	local payload = string.split(token, ".")[2]
	if not payload or not kvdb.equal(token, sign(payload)) then
		return nil
	end
	local claims = kvdb.json.decode((kvdb.base64.decode(payload)))
	return if claims.exp > os.time() then tonumber(claims.sub) else nil
end

return jwt
