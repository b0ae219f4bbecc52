-- Serves the built-in modules over HTTP. Each action is the ID of an endpoint, and returns its response, or nil for 204.
local v = kvdb.var

local actions: { [string]: () -> any } = {}

function actions.acquireLock()
	local token = require("@kvdb/lock").acquire(v.name, { ttl = v.ttl, value = kvdb.req.body })
		or require("@kvdb/host").conflict("the lock is held: try again later, or pass `wait`")
	return { token = token, held = true }
end

function actions.joinLock()
	local token, held = require("@kvdb/lock").join(v.name, { ttl = v.ttl, value = kvdb.req.body })
	return { token = token, held = held }
end

function actions.awaitLock()
	local token, held = require("@kvdb/lock")._attend(v.name, { ttl = v.ttl, value = kvdb.req.body })
	return { token = token, held = held }
end

function actions.renewLock()
	return { held = require("@kvdb/lock").renew(v.name, v.token, { ttl = v.ttl }), token = tonumber(v.token) }
end

function actions.releaseLock()
	return { released = require("@kvdb/lock").release(v.name, v.token) }
end

function actions.pushToQueue()
	return { id = require("@kvdb/queue").push(v.name, kvdb.req.body, { delay = v.delay, attempts = v.attempts }) }
end

function actions.takeFromQueue()
	local job = require("@kvdb/queue").take(v.name, { ttl = v.ttl })
	-- JSON needs six bytes for a control character.
	if job and (not utf8.len(job.payload) or #job.payload:match("^[\t\n\r -\255]*") < #job.payload) then
		job.payload, job.payload_base64 = nil, kvdb.base64.encode(job.payload)
	end
	return job
end

function actions.ackInQueue()
	require("@kvdb/queue").ack(v.name, v.receipt)
	return {}
end

function actions.extendInQueue()
	require("@kvdb/queue").extend(v.name, v.receipt, { ttl = v.ttl })
	return {}
end

function actions.nackInQueue()
	require("@kvdb/queue").nack(v.name, v.receipt, { delay = v.delay })
	return {}
end

function actions.takeFromLimit()
	local allowed, remaining, wait = require("@kvdb/limit").take(v.name, { limit = v.limit, per = v.per, cost = v.cost })
	return { allowed = allowed, remaining = remaining, retry_after = wait }
end

local response = actions[v.action]()
kvdb.respond(if response then 200 else 204, response)
