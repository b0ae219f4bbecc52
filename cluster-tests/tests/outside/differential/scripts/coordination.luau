-- Calls every function of the built-in modules. Tokens, IDs and receipts differ between nodes, so none is returned or stays stored.
local lock, queue, limit = require("@kvdb/lock"), require("@kvdb/queue"), require("@kvdb/limit")
local results = {}

local token = lock.acquire("l", {ttl = 3600, value = "kim"})
lock.check("l", token)
local holder, value = lock.holder("l")
results.lock = {holder == token, value, lock.acquire("l") == nil, lock.renew("l", token), (pcall(lock.check, "l", token + 1))}
results.release = {lock.release("l", token), lock.release("l", token)}
local place, held = lock.join("l")
results.join = {held, lock.release("l", place)}

local id = queue.push("q", "payload", {attempts = 2})
local first = queue.take("q", {ttl = 3600})
queue.extend("q", first.receipt, {ttl = 7200})
results.take = {first.id == id, first.attempt, first.payload, queue.take("q") == nil}
queue.nack("q", first.receipt)
local second = queue.take("q")
results.ack = {second.attempt, (pcall(queue.ack, "q", first.receipt)), queue.ack("q", second.receipt)}

local options = {limit = 3, per = 3600, cost = 2}
results.limit = {{limit.take("r", options)}, {limit.take("r", options)}}
kvdb.delete("r@limit:3600000")
return results
