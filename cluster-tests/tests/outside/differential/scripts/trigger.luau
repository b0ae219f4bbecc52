-- Stores what a trigger sees, so that it is compared with the other keys.
for change in kvdb.changes() do
  kvdb.set("seen:" .. change.key, `{change.event} {change.old} {change.new} {change.caller} {type(change.revision)}`)
end
