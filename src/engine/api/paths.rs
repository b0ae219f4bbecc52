//! Paths, query parameters and header names.

pub use kvdb_protocol::paths::{
    APPLIED, CURSOR, EXPIRES_AT, IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, LIVEZ, RENEW, REVISION,
    SNAPSHOT, pair, parameter,
};
use kvdb_rows::error::Result;
use kvdb_rows::kv::Key;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Answers 200 if clients may send requests to this node.
pub const READYZ: &str = "/readyz";
/// Metrics in Prometheus' text format.
pub const METRICS: &str = "/metrics";
/// The status of the cluster.
pub const CLUSTER: &str = "/-/cluster";
/// Checksums of the node's state.
pub const DIGEST: &str = "/-/digest";
/// Lists all buckets.
pub const BUCKETS: &str = "/-/buckets";
/// The load of each bucket.
pub const USAGE: &str = "/-/usage";
/// Lists the bound hosts.
pub const HOSTS: &str = "/-/hosts";
/// The tokens of the cluster.
pub const CLUSTER_TOKENS: &str = "/-/tokens";
/// Adds members.
pub const MEMBERS: &str = "/-/cluster/members";
/// Hands over leadership.
pub const LEADER: &str = "/-/cluster/leader";
/// Names the command that starts the web console.
pub const CONSOLE: &str = "/-/console";
/// The OpenAPI document.
pub const OPENAPI: &str = "/-/openapi.json";
/// The version that the cluster works by.
pub const VERSION: &str = "/-/cluster/version";
/// Begins a check of the data on all members.
pub const CHECK: &str = "/-/cluster/check";
/// Erases deleted values from the files of all members.
pub const COMPACT: &str = "/-/cluster/compact";
/// Returns the buckets whose time is ahead to the present.
pub const RESET_TIME: &str = "/-/cluster/reset-time";
/// Copies a node's state for a backup.
pub const BACKUP_STATE: &str = "/-/backup/state";
/// Copies a node's log for a backup.
pub const BACKUP_LOG: &str = "/-/backup/log";
/// Comes after the bucket in the path of a script.
pub const SCRIPTS: &str = "scripts/";
/// Comes after the bucket in the path of a token.
pub const TOKENS: &str = "tokens/";

/// The query parameter with the ticket of a redirected client. The leader accepts it in place of the key,
/// which clients do not send along with a redirect.
pub const TICKET: &str = "kvdb_ticket";
/// The query parameters that can hold a key or a token.
pub const CREDENTIALS: [&str; 2] = ["access_token", "key"];

/// On the answer to a stale read: milliseconds since the node was last known to be up to date.
pub const AGE: &str = "x-kvdb-age-ms";
/// `true` on the response to a call that can be followed as a live query.
pub const LIVE: &str = "x-kvdb-live";
/// `true` on a list that the default limit cut off.
pub const TRUNCATED: &str = "x-kvdb-truncated";
/// The key of the record that an index has found, percent-encoded.
pub const KEY: &str = "x-kvdb-key";
/// The parameters and fields of a request that had no effect.
pub const IGNORED: &str = "x-kvdb-ignored";
/// On a batch: stop at the first line that a limit rejects, so that the client can resume there and keep the order.
pub const RESUMABLE: &str = "x-kvdb-resumable";
/// On a transaction: it is part of a bulk copy, and must leave disk space for other writes.
pub const BULK: &str = "x-kvdb-bulk";
/// Asks for the times of the stages of a call, which come in `Server-Timing`.
pub const TRACE: &str = "x-kvdb-trace";
/// Maximum number of requests per second from this client, or for this bucket.
pub const RATE_LIMIT: &str = "x-ratelimit-limit";
/// Number of requests that the node would accept right now.
pub const RATE_REMAINING: &str = "x-ratelimit-remaining";
/// Seconds until the node accepts the maximum number again.
pub const RATE_RESET: &str = "x-ratelimit-reset";

/// The characters to encode in a path. Those removed here keep URLs readable, and no client treats them
/// specially.
const ENCODED: AsciiSet = NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b':')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'@')
    .remove(b',');

/// The same for a name, which has no slashes.
const ENCODED_NAME: AsciiSet = ENCODED.add(b'/');

/// The path of a member of the cluster.
pub fn member(id: u64) -> String {
    format!("{MEMBERS}/{id}")
}

/// The path that makes a member a voter.
pub fn promote(id: u64) -> String {
    format!("{MEMBERS}/{id}/promote")
}

/// The path that tells if writes would continue without a member.
pub fn can_stop(id: u64) -> String {
    format!("{MEMBERS}/{id}/can-stop")
}

/// The path of a bucket's keys. A slash in the name is encoded: it would make a key of the rest.
pub fn keys(bucket: &str) -> String {
    format!("/{}/", percent_encode(bucket.as_bytes(), &ENCODED_NAME))
}

/// The path of a key. Fails if the text is no key: the path would be that of the bucket, of a script or of a token.
pub fn key(bucket: &str, key: &[u8]) -> Result<String> {
    Key::parse(key.to_vec())?;
    Ok(keys(bucket) + &encode(key))
}

/// The path of a part of a bucket under `/-/`.
pub fn in_bucket(bucket: &str, part: &str) -> String {
    format!("{BUCKETS}{}{part}", keys(bucket))
}

/// The path that deletes a bucket's keys by prefix.
pub fn prefix(bucket: &str) -> String {
    in_bucket(bucket, "keys")
}

/// The path that pushes a bucket's app.
pub fn app(bucket: &str) -> String {
    in_bucket(bucket, "app")
}

/// The path of a bucket's log.
pub fn logs(bucket: &str) -> String {
    in_bucket(bucket, "logs")
}

/// The path that tries a script with a request.
pub fn dry_run(bucket: &str) -> String {
    in_bucket(bucket, "dry-run")
}

/// The path of a secret, or with an empty name, of the list.
pub fn secret(bucket: &str, name: &str) -> String {
    format!("{BUCKETS}{}secrets/{}", keys(bucket), percent_encode(name.as_bytes(), &ENCODED_NAME))
}

/// The path of a job, or with an empty ID, of the list.
pub fn job(bucket: &str, id: &str) -> String {
    format!("{BUCKETS}{}jobs/{}", keys(bucket), percent_encode(id.as_bytes(), &ENCODED_NAME))
}

/// The path of an index, or with an empty name, of the list.
pub fn index(bucket: &str, name: &str) -> String {
    format!("{BUCKETS}{}indexes/{}", keys(bucket), percent_encode(name.as_bytes(), &ENCODED_NAME))
}

/// The path of a script's migration, or with an empty name, of the list.
pub fn migration(bucket: &str, script: &str) -> String {
    format!(
        "{BUCKETS}{}migrations/{}",
        keys(bucket),
        percent_encode(script.as_bytes(), &ENCODED_NAME)
    )
}

/// The path of a bucket's scheduler.
pub fn scheduler(bucket: &str) -> String {
    in_bucket(bucket, "scheduler")
}

/// The path that binds a host.
pub fn host(name: &str) -> String {
    format!("{HOSTS}/{}", percent_encode(name.as_bytes(), &ENCODED_NAME))
}

/// The path of a bucket's scripts.
pub fn scripts(bucket: &str) -> String {
    keys(bucket) + SCRIPTS
}

/// The path of a script.
pub fn script(bucket: &str, name: &str) -> String {
    format!("{}{}", scripts(bucket), encode(name.as_bytes()))
}

/// Encodes bytes as a path has them, with their slashes.
pub fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, &ENCODED).to_string()
}

/// The header with a cluster's ID. A probe has that of its target, and the response to a forwarded `/livez` that of its node.
pub const CLUSTER_ID: &str = "x-kvdb-cluster";

/// The header of that response with the address that the node takes for the client's.
pub const SEEN_CLIENT: &str = "x-kvdb-seen-client";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_percent_encoded_but_for_their_slashes() {
        assert_eq!(key("b", b"a/b:c d%?#\xff").unwrap(), "/b/a/b:c%20d%25%3F%23%FF");
        assert_eq!(keys("b/k"), "/b%2Fk/");
        assert_eq!(script("b", "lib/a.lua"), "/b/scripts/lib/a.lua");
        assert_eq!(promote(3), "/-/cluster/members/3/promote");
        assert_eq!(pair("a b", "1+1=2&"), "a%20b=1%2B1%3D2%26");
    }

    #[test]
    fn only_a_key_has_the_path_of_a_key() {
        for other in ["", "scripts/a", "tokens/", "tokens/a"] {
            assert!(key("b", other.as_bytes()).is_err(), "{other}");
        }
        assert!(key("b", b"scripts").is_ok() && key("b", b"a/scripts/b").is_ok());
    }
}
