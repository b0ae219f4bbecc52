//! The workload `triggers`: a trigger keeps a total and a feed, while keys are written in every way and expire.
//!
//! An audit replays the feed into a copy of the keys. Each change must begin with the value that the copy has, so none may be
//! missing or repeated. At the end, the copy must equal the keys.

use serde_json::json;

use super::audited::{Audited, Verify, succeed};
use crate::cluster::Cluster;
use crate::http::{Call, Http};

/// The name of the workload and of its bucket.
pub const TRIGGERS: &str = "triggers";

/// The event `expire` sorts before a `set` of the same key.
const FEED: &str = "
for change in kvdb.changes() do
  kvdb.incr('total', tonumber(change.new or 0) - tonumber(change.old or 0))
  kvdb.json.set(kvdb.key('feed', change.revision, change.key, change.event), change)
end";
const WRITE: &str = "
local key = kvdb.var.name
kvdb.set(key, 1)
kvdb.delete('k:' .. math.random(0, 39))
kvdb.incr(key, math.random(9), {ttl = 0.001})";
const AUDIT: &str = "
for _, pair in kvdb.list('feed:', {values = true, limit = 1000}) do
  local change = kvdb.json.decode(pair[2])
  local copy = 'copy:' .. change.key
  assert(kvdb.get(copy) == change.old, `the copy has {(kvdb.get(copy))} before {pair[2]}`)
  if change.new then kvdb.set(copy, change.new) else kvdb.delete(copy) end
  kvdb.delete(pair[1])
end
if #kvdb.list('feed:', {limit = 1}) > 0 then kvdb.respond(202) end
local keys, copies, sum = kvdb.list('k:', {values = true}), kvdb.list('copy:', {values = true}), 0
for _, pair in keys do assert(kvdb.get('copy:' .. pair[1]) == pair[2], `the copy lacks {pair[1]}`) end
for _, pair in copies do sum += tonumber(pair[2]) end
assert(sum == tonumber(kvdb.get('total') or 0), `the copy has {sum}, and the total is {(kvdb.get('total'))}`)
-- A key that has expired stays in the copy until it is swept.
if kvdb.var.final and #keys ~= #copies then kvdb.respond(202, `{#keys} keys, and {#copies} copies`) end";

pub(super) async fn start(cluster: &Cluster, node: u64, seed: u64) -> Result<Audited, String> {
    cluster.create_bucket(node, TRIGGERS, "secret_key=s&open_writes=true").await;
    let config = json!({"triggers": {"feed": {"prefix": "k:", "script": "feed"}}});
    let app = json!({"config": config, "scripts": {"feed": {"source": FEED}}, "files": {}});
    succeed(
        cluster.http.put(cluster.at(node, "/-/buckets/triggers/app"), app.to_string()).bearer("s"),
    )
    .await?;
    for (name, source) in [("write", WRITE), ("audit", AUDIT)] {
        succeed(
            cluster
                .http
                .put(cluster.at(node, &format!("/triggers/scripts/{name}")), source)
                .bearer("s"),
        )
        .await?;
    }
    let verify: Verify = |cluster| {
        Box::pin(async {
            for node in cluster.ids() {
                succeed(
                    cluster
                        .http
                        .post(cluster.at(node, "/triggers/scripts/audit?final=1"), "")
                        .bearer("s"),
                )
                .await?;
            }
            Ok(())
        })
    };
    Ok(Audited::start(TRIGGERS, cluster, seed, draw, verify))
}

fn draw(http: &Http, url: &str, rng: &mut fastrand::Rng, number: u32) -> (bool, Call) {
    let (key, value, kind) =
        (format!("{url}/triggers/k:{number}"), rng.u8(..).to_string(), rng.u8(..100));
    let call = match kind {
        0..15 => http.put(key, value),
        15..40 => http.put(format!("{key}?ttl=0.{:03}", rng.u16(1..500)), value),
        // The few keys repeat, so many of these requests are replayed.
        40..50 => http
            .call("PATCH", key)
            .body("1")
            .header("idempotency-key", &format!("{number}-{}", rng.u8(..4))),
        50..60 => http.call("DELETE", key),
        60 => http.call("DELETE", format!("{url}/-/buckets/triggers/keys?prefix=k:{}", number % 4)),
        61..90 => http.post(format!("{url}/triggers/scripts/write?name=k:{number}"), ""),
        _ => http.post(format!("{url}/triggers/scripts/audit"), ""),
    };
    (kind >= 90, call.bearer("s").header("accept", "application/json").follow())
}
