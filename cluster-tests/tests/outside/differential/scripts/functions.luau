-- Lists the functions that can be reached from a value.
local function collect(value, prefix, names, seen)
  if type(value) ~= "table" and type(value) ~= "userdata" or seen[value] then return names end
  seen[value] = true
  local members = {}
  if type(value) == "table" then
    for name, member in pairs(value) do members[name] = member end
  end
  -- `pairs` misses what a metatable provides, such as globals and methods, so try each name that is known.
  if getmetatable(value) ~= nil then
    for _, name in require("words") do
      pcall(function() members[name] = value[name] end)
    end
  end
  for name, member in members do
    if type(member) == "function" then table.insert(names, prefix .. name) end
    collect(member, `{prefix}{name}.`, names, seen)
  end
  return names
end

return function(value, prefix) return collect(value, prefix, kvdb.json.array({}), {}) end
