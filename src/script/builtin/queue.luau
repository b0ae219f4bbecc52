-- A queue with leases. Its keys begin with `NAME@queue:`, and never expire:
--
--   due:TIME:REVISION:NUMBER   the job's ID. The first is the next job, and a lease moves it into the future
--   state:ID                   its `Job`
--   job:ID                     its payload, which is written only once
--   dead:ID                    the payload of a job that has used up its attempts
local check = require("@kvdb/check")
local host = require("@kvdb/host")

local TTL_DEFAULT = 30
local ATTEMPTS_DEFAULT, ATTEMPTS_MAX = 5, 1000
local PAYLOAD_BYTES_MAX = 262144
-- One take moves at most this many jobs, and about as many bytes, to the dead letters.
local BURIED_MAX, BURIED_BYTES_MAX = 500, 1048576
local FOREVER = { ttl = 0 }
-- A job's state is padded to the size that it can reach, so that a script can take the job from a full bucket.
local STATE_BYTES = 280

type Job = { id: string, due: string?, attempt: number, attempts: number, receipt: string? }
type Taken = { id: string, receipt: string, attempt: number, payload: string }
type Options = { [string]: number | string }

local queue = {}

-- Tells apart the positions that one call creates.
local serial = 0
-- The last position that this call has taken from each queue. A list from the start would step over all that it has deleted.
local passed: { [string]: string } = {}

local function key(name: string, kind: string, rest: string): string
	return `{check.name(name)}@queue:{kind}:{rest}`
end

local function delay_of(options: Options): number
	return check.milliseconds("delay", options.delay or 0, 0)
end

local function lease_of(options: Options?): number
	return check.ttl(check.options(options, { "ttl" }).ttl or TTL_DEFAULT) * 1000
end

-- Stores a job as due after some milliseconds.
local function schedule(name: string, job: Job, after: number)
	if job.due then
		kvdb.delete(key(name, "due", job.due))
	end
	serial += 1
	local due = kvdb.key(host.now() + after, host.revision(), serial)
	job.due = due
	kvdb.set(key(name, "due", due), job.id, FOREVER)
	local state = kvdb.json.encode(job)
	local padding = string.rep(" ", STATE_BYTES - #state)
	kvdb.set(key(name, "state", job.id), state .. padding, FOREVER)
end

-- Deletes a job, and returns its payload.
local function remove(name: string, job: Job): string
	local payload = kvdb.get(key(name, "job", job.id))
	kvdb.delete(key(name, "due", job.due :: string))
	kvdb.delete(key(name, "state", job.id))
	kvdb.delete(key(name, "job", job.id))
	return payload or ""
end

local function bury(name: string, job: Job)
	kvdb.set(key(name, "dead", job.id), remove(name, job), FOREVER)
end

-- The job of a receipt. The end of the lease does not matter, as long as nobody has taken the job again.
local function leased(name: string, receipt: any): Job
	if type(receipt) ~= "string" or receipt == "" then
		host.invalid("`receipt` is the text that `take` has returned")
	end
	local job = kvdb.json.get(key(name, "state", receipt:sub(1, 64):match("^[%d-]*")))
	if not job or job.receipt ~= receipt then
		host.conflict("the receipt is outdated: the job was acknowledged, returned, or taken again after its lease")
	end
	return job
end

-- Returns the job's ID.
function queue.push(name: string, payload: string, options: Options?): string
	local own = check.options(options, { "delay", "attempts" })
	local attempts = check.whole("attempts", own.attempts or ATTEMPTS_DEFAULT, 1, ATTEMPTS_MAX)
	local delay, id = delay_of(own), host.unique(name)
	if type(payload) ~= "string" or #payload > PAYLOAD_BYTES_MAX then
		host.invalid(`a payload is a string of at most {PAYLOAD_BYTES_MAX} bytes`)
	end
	kvdb.set(key(name, "job", id), payload, { ttl = 0, if_absent = true })
	schedule(name, { id = id, attempt = 0, attempts = attempts }, delay)
	return id
end

-- Leases the next job that is due, if there is one.
function queue.take(name: string, options: Options?): Taken?
	local lease, buried_bytes = lease_of(options), 0
	local range = { after = passed[name], stop = key(name, "due", kvdb.key(host.now() + 1)), limit = 1, values = true }
	for _ = 1, BURIED_MAX do
		local first = kvdb.list(key(name, "due", ""), range)[1]
		if not first or buried_bytes > BURIED_BYTES_MAX then
			break
		end
		range.after = first[1]
		local job, payload = kvdb.json.get(key(name, "state", first[2])), kvdb.get(key(name, "job", first[2]))
		if not job or not payload then
			-- Somebody has deleted a part of the job. The rest must not block the queue.
			remove(name, { id = first[2], due = first[1]:sub(#key(name, "due", "") + 1) } :: any)
		elseif job.attempt >= job.attempts then
			bury(name, job)
			buried_bytes += #payload
		else
			job.attempt, job.receipt = job.attempt + 1, `{job.id}.{host.unique(name)}`
			schedule(name, job, lease)
			passed[name] = range.after
			return { id = job.id, receipt = job.receipt, attempt = job.attempt, payload = payload }
		end
	end
	return nil
end

-- Deletes a finished job, and returns its payload.
function queue.ack(name: string, receipt: string): string
	return remove(name, leased(name, receipt))
end

-- Restarts the lease.
function queue.extend(name: string, receipt: string, options: Options?)
	schedule(name, leased(name, receipt), lease_of(options))
end

-- Returns a job that has failed.
function queue.nack(name: string, receipt: string, options: Options?)
	local delay, job = delay_of(check.options(options, { "delay" })), leased(name, receipt)
	job.receipt = nil
	if job.attempt < job.attempts then
		schedule(name, job, delay)
	else
		bury(name, job)
	end
end

return queue
