//! The reaction of a node to its damage: it refuses to serve, repairs itself, or does not need the file.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use crate::nemesis::{Testbed, node};
use crate::wait::{holds, poll};

/// Maximum time until a node is ready or has exited.
const DECIDE: Duration = Duration::from_secs(12);
/// Maximum time that a read may be refused because there is no leader.
const READ: Duration = Duration::from_secs(10);
/// Keys of a page when all rows are read.
const PAGE: usize = 5000;
/// Maximum number of pages of a bucket.
const PAGES_MAX: usize = 200;
/// Log lines of a node that has repaired itself.
const MENDED: [&str; 2] = ["cutting a torn tail", "snapshot installed"];

/// The outcome of a damage, with its evidence.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It exited, never served, or failed reads.
    Refused(String),
    /// It serves, after a repair that it logged.
    Repaired(String),
    /// It serves.
    Harmless,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Refused(said) => write!(f, "outcome=refused; {said}"),
            Outcome::Repaired(said) => write!(f, "outcome=repaired; {said}"),
            Outcome::Harmless => write!(f, "outcome=harmless"),
        }
    }
}

/// Watches a node after its start until it has exited, or serves and has read all its data: a damaged block
/// may be one that the start does not read.
pub(super) async fn watch(testbed: &mut Testbed, id: u64, log_before: u64) -> Outcome {
    let ready = poll!(DECIDE, {
        if !node::runs(testbed, id) {
            return Ok(false);
        }
        testbed.cluster.try_node_ready(id).await.map(|()| true)
    });
    let read = match ready {
        Ok(true) => read_all(testbed, id).await,
        Ok(false) => Err("it exited".to_owned()),
        Err(last) => Err(format!("not ready after {DECIDE:?}: {last}")),
    };
    let log = log_since(testbed.cluster.process(id).log(), log_before);
    if let Err(why) = read {
        return Outcome::Refused(rejection(testbed, id, &why, &log));
    }
    let mended = log.lines().find(|line| MENDED.iter().any(|words| line.contains(words)));
    mended.map_or(Outcome::Harmless, |line| Outcome::Repaired(without_time(line)))
}

/// The words by which it refused. A crash is a refusal too, but not an intended one.
fn rejection(testbed: &mut Testbed, id: u64, why: &str, log: &str) -> String {
    let exit = testbed.cluster.process(id).exit_status();
    let said = reason(log);
    let in_order = exit.is_some_and(|exit| exit.code() == Some(1)) && !log.contains("panicked at");
    if exit.is_some() && !in_order {
        let exit = exit.map(|exit| exit.to_string()).unwrap_or_default();
        testbed.troubles.push(format!("node {id} crashed over its damage: {exit}: {said}"));
    }
    format!("{why}: {said}")
}

/// The log line that names the damage, or the last line.
fn reason(log: &str) -> String {
    let lines = || log.lines().rev().filter(|line| !line.trim().is_empty());
    let telling = lines().find(|line| line.contains("corrupt") || line.contains("cannot go on"));
    telling.or_else(|| lines().next()).map(without_time).unwrap_or_default()
}

/// A line without its timestamp, cut to a readable length.
fn without_time(line: &str) -> String {
    let line = line.trim();
    let rest = line.split_once("Z ").filter(|(time, _)| !time.contains(' ')).map(|(_, rest)| rest);
    rest.unwrap_or(line).trim().chars().take(300).collect()
}

fn log_since(path: &Path, before: u64) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    let before = usize::try_from(before).unwrap_or(usize::MAX);
    String::from_utf8_lossy(bytes.get(before..).unwrap_or_default()).into_owned()
}

/// Reads all keys of all open buckets, from the node itself.
async fn read_all(testbed: &mut Testbed, id: u64) -> Result<(), String> {
    let digest = poll!(READ, testbed.cluster.try_digest(id).await)?;
    for bucket in digest.buckets.iter().filter(|bucket| bucket.keys > 0) {
        let mut start = String::new();
        for _ in 0..PAGES_MAX {
            match read_page(testbed, id, &bucket.name, &start).await? {
                Some(last) => start = format!("{last}%00"),
                None => break,
            }
        }
    }
    holds(node::runs(testbed, id), || "it exited while it was read".to_owned())
}

/// Reads a page; returns its last key if there are more. An answer that fails because there is no leader is
/// asked for again; an error of the node itself counts.
async fn read_page(
    testbed: &mut Testbed,
    id: u64,
    bucket: &str,
    start: &str,
) -> Result<Option<String>, String> {
    let path = format!("/{bucket}/?values=true&format=json&limit={PAGE}&start={start}");
    let reply = poll!(READ, {
        holds(node::runs(testbed, id), || "it exited while it was read".to_owned())?;
        let reply = testbed.cluster.http.get(testbed.cluster.at(id, &path)).send().await;
        let reply = reply.map_err(|failure| failure.reason)?;
        holds(reply.status != 503, || format!("reading `{bucket}` answers {reply}"))?;
        Ok(reply)
    })?;
    let text = reply.text();
    let why = || format!("reading `{bucket}` answers {}: {text}", reply.status);
    holds(reply.status < 500, why)?;
    // A bucket that needs a key cannot be read here.
    let rows: Vec<(String, String)> = serde_json::from_str(&text).unwrap_or_default();
    let more = reply.header("x-kvdb-truncated") == Some("true") || rows.len() == PAGE;
    Ok(rows.into_iter().next_back().map(|(key, _)| key).filter(|_| more))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_telling_line_is_shown_without_its_time() {
        let log = "2026-11-24T06:13:00.463838Z  INFO serving\n\
                   kvdb: corrupt raft log: x is damaged at 17\n\nRead docs.\n";
        assert_eq!(reason(log), "kvdb: corrupt raft log: x is damaged at 17");
        assert_eq!(reason("2026-11-24T06:13:00.463838Z  INFO serving"), "INFO serving");
        assert_eq!(reason(""), "");
    }
}
