-- The reply to a webhook's request. Without a reply, an event that fails for good would block its team's queue.
kvdb.json.set(kvdb.key("delivery", kvdb.job.args.team), { status = kvdb.job.response.status, time = kvdb.now() })
