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

results.push = {{queue.push("q", "own", {id = "j", backoff = 3600})}, {queue.push("q", "again", {id = "j"})}}
queue.defer("q", queue.take("q").receipt, {delay = 0})
local deferred = queue.take("q")
queue.nack("q", deferred.receipt, {delay = 60, error = "failed"})
results.defer = {deferred.id, deferred.attempt, queue.take("q") == nil}
results.cancel = {queue.cancel("q", "j"), queue.cancel("q", "j")}

local options = {limit = 3, per = 3600, cost = 2}
results.limit = {{limit.take("r", options)}, {limit.take("r", options)}}
results.reset = {limit.reset("r", {per = 3600}), limit.reset("r", {per = 3600})}
return results
