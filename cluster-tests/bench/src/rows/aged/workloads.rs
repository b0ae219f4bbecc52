//! Workloads that leave deleted rows where a short read passes.

/// Two scripts over data of a steady size.
pub(super) struct Workload {
    pub(super) name: &'static str,
    /// The arguments of `kvdb index create`.
    pub(super) indexes: &'static [&'static str],
    /// The number of updates that fill the bucket without removing a row.
    pub(super) fresh: u64,
    /// Makes the updates numbered `first` to `last`. It removes only rows of earlier calls: others would leave no tombstone.
    pub(super) update: &'static str,
    /// Reads a page, and fails unless it is right after `last` updates.
    pub(super) read: &'static str,
}

pub(super) const ALL: [Workload; 4] = [ISSUES, QUEUE, LEADERS, SESSIONS];

pub(super) const ISSUES: Workload = Workload {
    name: "issues",
    indexes: &["by_state state id --prefix issue:"],
    fresh: 20,
    update: r#"
-- Each call closes the issues of the call before, except the first 20 and every 20,000th.
local function stays_open(id)
  return id <= 20 or id % 20000 == 0
end

-- The other issues reuse 10,000 keys, so that the data does not grow in a soak test.
local function save(id, state)
  local key = if stays_open(id) then `issue:kept:{id}` else `issue:{id % 10000}`
  kvdb.json.set(key, {id = id, state = state})
end

for id = tonumber(kvdb.get("recent") or 1), first - 1 do
  if not stays_open(id) then save(id, "done") end
end
for id = first, last do save(id, "open") end
assert(not kvdb.set("recent", first))
"#,
    read: r#"
local page = kvdb.index("by_state"):list("open", {reverse = true, limit = 20})
local id, recent = last, tonumber((kvdb.get("recent")))
for i = 1, 20 do
  assert(page[i].id == id, "a wrong issue")
  id = if id > recent or id <= 20 then id - 1 else math.max(20, (id - 1) // 20000 * 20000)
end
"#,
};

pub(super) const QUEUE: Workload = Workload {
    name: "queue",
    indexes: &[],
    fresh: 1000,
    update: r#"
for id = first, last do
  assert(not kvdb.set(string.format("job:%012d", id), id))
  if id > 1000 then assert(not kvdb.delete(string.format("job:%012d", id - 1000))) end
end
"#,
    read: r#"
local page = kvdb.list("job:", {values = true, limit = 20})
for i = 1, 20 do assert(tonumber(page[i][2]) == last - 1000 + i, "a wrong job") end
"#,
};

pub(super) const LEADERS: Workload = Workload {
    name: "leaders",
    indexes: &["scores score --prefix player: --counted"],
    fresh: 1000,
    update: r#"
-- The factor scatters the scores, so the old entries lie between the current ones.
for id = first, last do
  kvdb.json.set(`player:{id % 1000}`, {score = id * 618033 % 1000003, update = id})
end
"#,
    read: r#"
local scores = kvdb.index("scores")
local page = scores:list({}, {reverse = true, limit = 20})
for i = 1, 20 do
  assert(page[i].update > last - 1000, "an old score")
  assert(i == 1 or page[i].score < page[i - 1].score, "a wrong order")
end
assert(scores:rank(page.keys[20], {}, {reverse = true}) == 20, "a wrong rank")
"#,
};

pub(super) const SESSIONS: Workload = Workload {
    name: "sessions",
    indexes: &[],
    fresh: 20,
    update: r#"
-- 100 users get sessions of a second. The first 20 sessions belong to user 0, and last.
for id = first, last do
  local token = id * 618033 % 1000003
  if id <= 20 then
    assert(not kvdb.set(`session:0:{token}:{id}`, "lasting"))
  else
    assert(not kvdb.set(`session:{id % 100}:{token}:{id}`, os.time(), {ttl = 1}))
  end
end
"#,
    read: r#"
local lasting = 0
for _, session in ipairs(kvdb.list("session:0:", {values = true})) do
  if session[2] == "lasting" then
    lasting += 1
  else
    assert(os.time() - tonumber(session[2]) <= 2, "an expired session")
  end
end
assert(lasting == 20, "a lost session")
"#,
};
