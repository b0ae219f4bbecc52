-- Describes any value in a form that JSON can hold. A table has a list of items, and a map of its other fields.
local function show(value, depth)
  if type(value) ~= "table" then
    local text = string.gsub(tostring(value), "[^ -~]", function(byte) return `\\{string.byte(byte)};` end)
    return `{typeof(value)} {text}`
  end
  if depth == 6 then return "table" end
  local items, fields = kvdb.json.array({}), {}
  for key, item in pairs(value) do
    if key == #items + 1 then
      items[key] = show(item, depth + 1)
    else
      fields[show(key, 6)] = show(item, depth + 1)
    end
  end
  return {items = items, fields = fields, array = getmetatable(value) == kvdb.json.array_mt}
end

return function(value) return show(value, 0) end
