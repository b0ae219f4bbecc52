-- Definitions of KVdb's script API for luau-lsp. `kvdb types` replaces this file.

export type KvdbInfo = { version: number, type: string?, expires_at: number?, ttl: number? }
export type KvdbSetOptions = { ttl: (number | string)?, keep_ttl: boolean?, if_absent: boolean?, if_version: number?, type: string? }
export type KvdbListOptions = {
	limit: (number | string)?,
	after: string?,
	start: string?,
	stop: string?,
	skip: (number | string)?,
	reverse: boolean?,
	values: boolean?,
}
export type KvdbCookieOptions = { ttl: number?, same_site: string?, http_only: boolean? }
export type KvdbTokenOptions = { prefix: string?, permissions: { string }?, ttl: number? }

declare kvdb: {
	--- Query parameters, form fields and `remote_addr`.
	var: { [string]: string },
	req: {
		method: string,
		path: string,
		--- By lowercase name.
		headers: { [string]: string },
		body: string,
		--- The decoded body. Invalid JSON ends the call with 400.
		json: any,
		--- In an app: its URL, without a trailing slash.
		base: string,
		--- In an app: the raw query.
		query: string,
		--- In an app on a bound host: the cookies that `kvdb.cookie` has set.
		cookies: { [string]: string },
	},

	--- Assignments after the first output have no effect.
	status: number,
	--- Response headers. Assignments after the first output have no effect.
	header: { [string]: (string | number)? },
	print: (...any) -> (),
	--- Prints, and adds a newline.
	say: (...any) -> (),
	--- Replaces the output with JSON, and exits. Commits if the status is below 400.
	respond: (status: number, value: any?) -> never,
	redirect: (url: string, code: number?) -> never,
	--- Commits if the status is below 400.
	exit: (code: number?) -> never,
	--- Rolls back, and exits with 400 to 599.
	abort: (code: (number | string)?, message: string?) -> never,
	--- Makes the call commit regardless of its status.
	commit: () -> (),
	--- Calls the handler whose key, such as "GET /users/:name", matches the request.
	serve: (routes: { [string]: (params: any) -> ...any }) -> (),
	--- A nil value deletes the cookie.
	cookie: (name: string, value: string?, options: KvdbCookieOptions?) -> (),
	--- Ends a GET, and responds with the keys under the prefix and their changes.
	watch: (prefix: string) -> never,

	--- Returns the value, its info and an error.
	get: (key: string) -> (string?, KvdbInfo?, string?),
	--- Returns an error.
	set: (key: string, value: string | number, options: KvdbSetOptions?) -> string?,
	--- Returns an error and the sum.
	incr: (key: string, by: (number | string)?) -> (string?, number),
	--- Returns an error.
	delete: (key: string) -> string?,
	--- Returns the keys, or {key, value} pairs, and an error. Pass `more` of the result as `after` for the next page.
	list: (prefix: string?, options: KvdbListOptions?) -> (any, string?),
	--- Joins parts with ":", escapes them, and pads numbers so that they sort. A last "" makes a prefix.
	key: (...(string | number)) -> string,

	scope: {
		prefix: string,
		permissions: { string },
	},
	--- Returns a token and an error.
	access_token: (options: KvdbTokenOptions?) -> (string, string?),
	--- Raises an error if the secret is not set.
	secret: (name: string) -> string,
	password: {
		hash: (password: string) -> string,
		--- A nil hash takes as long, and returns false.
		verify: (password: string, hash: string?) -> boolean,
	},

	json: {
		--- Returns the decoded value of a key, or nil.
		get: (key: string) -> any,
		set: (key: string, value: any, options: KvdbSetOptions?) -> (),
		--- Returns the text and an error.
		encode: (value: any) -> (string, string?),
		--- Returns the value and an error.
		decode: (text: string) -> (any, string?),
		--- Marks a table to encode as [] when it is empty.
		array: <T>(items: T) -> T,
		array_mt: any,
		empty_array: any,
		null: any,
	},
	base64: {
		encode: (bytes: string) -> string,
		encode_url: (bytes: string) -> string,
		decode: (text: string) -> (string, string?),
	},
	hex: {
		encode: (bytes: string) -> string,
		decode: (text: string) -> (string, string?),
	},
	url: {
		encode: (text: string) -> string,
		decode: (text: string) -> string,
	},
	html: {
		escape: (text: string) -> string,
	},
	--- Compares in constant time.
	equal: (a: string?, b: string?) -> boolean,
	--- Returns -1, 0 or 1. Exact for integers beyond 2^53.
	compare: (a: any, b: any) -> number,
	--- In hex.
	sha256: (bytes: string) -> string,
	--- HMAC-SHA-256 in hex.
	hmac: (key: string, bytes: string) -> string,
	uuid: () -> string,
	--- The start of the call, in Unix milliseconds.
	now: () -> number,
	--- Writes a line for `kvdb logs`.
	log: (...any) -> (),
}

export type KvdbResponse = { status: number, headers: { [string]: string }, body: string, json: any, events: any }
export type KvdbRequest = { json: any?, form: any?, body: string?, headers: any?, query: any? }
export type KvdbCall = { as: string?, json: any?, body: string?, headers: any? }

export type KvdbTest = {
	--- The cookie jar, by name.
	cookies: { [string]: string },
	--- Sends a request to the app, with the cookies of the jar.
	request: (self: KvdbTest, method: string, path: string, options: KvdbRequest?) -> KvdbResponse,
	--- Returns another client of the same bucket, with an empty jar.
	session: (self: KvdbTest) -> KvdbTest,
	--- Calls a script as "owner" (default), "write", "read", "anonymous" or a token.
	call: (self: KvdbTest, script: string, vars: any?, options: KvdbCall?) -> KvdbResponse,
	token: (self: KvdbTest, options: KvdbTokenOptions) -> string,
	get: (self: KvdbTest, key: string) -> string?,
	--- Stores other values than strings as JSON. nil deletes the key.
	set: (self: KvdbTest, key: string, value: any, options: { ttl: number? }?) -> (),
	list: (self: KvdbTest, prefix: string?) -> { string },
	secret: (self: KvdbTest, name: string, value: string) -> (),
	--- In Unix milliseconds.
	now: (self: KvdbTest) -> number,
	--- Advances the clock by seconds, or by a duration such as "1h".
	advance: (self: KvdbTest, duration: string | number) -> (),
	--- Fails unless the values are deeply equal.
	eq: (self: KvdbTest, actual: any, expected: any, message: string?) -> (),
}

--- Declares a test, in tests/NAME_test.luau.
declare function test(name: string, body: (t: KvdbTest) -> ()): ()
