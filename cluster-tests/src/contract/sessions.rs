//! Runs the sessions of a folder on the leader and on a follower, and compares the answers of the two.

use std::collections::BTreeSet;
use std::path::Path;

use futures::stream::{self, StreamExt};

use super::read_texts;
use crate::cluster::Cluster;
use crate::http::Reply;
use crate::scenario::Scenario;
use crate::session::{Report, Session, Target};

/// Random values in answers are at least as long as an id; shorter words and numbers are compared.
const DRAWN_LENGTH: usize = 22;
/// Sessions that run at the same time. Each runs twice, and a node runs only a few slow scripts at once.
const AT_A_TIME: usize = 3;

/// The results of a folder's sessions.
#[derive(Debug, Default)]
pub struct Findings {
    /// Each answer that differs from the session, or between the two nodes.
    pub failures: Vec<String>,
    /// The codes of all errors that the leader answered in JSON.
    pub error_codes: BTreeSet<String>,
}

/// Runs every `.session` file of the folder. Each run has a bucket of its own, so several run at a time.
///
/// # Panics
/// When a session cannot be read, or there is no follower.
pub async fn run_folder(scenario: &Scenario, cluster: &mut Cluster, dir: &Path) -> Findings {
    let leader = cluster.leader().await;
    let follower = cluster.followers().await.into_iter().next().expect("a follower runs");
    let mut findings = Findings::default();
    let cluster = &*cluster;
    let runs = stream::iter(read_texts(dir, "session")).map(async |(name, text)| {
        scenario.phase(&name);
        let session = Session::parse(&text).unwrap_or_else(|e| panic!("{name}.session: {e}"));
        let buckets = [format!("{name}-l"), format!("{name}-f")];
        let reports = tokio::join!(
            run(cluster, leader, &buckets[0], leader, &session),
            run(cluster, leader, &buckets[1], follower, &session)
        );
        (name, reports)
    });
    for (name, (on_leader, on_follower)) in
        runs.buffer_unordered(AT_A_TIME).collect::<Vec<_>>().await
    {
        let labelled = |place: &str, report: &Report| -> Vec<String> {
            let failures = report.failures.iter();
            failures.map(|failure| format!("{name}.session on {place}, {failure}")).collect()
        };
        findings.failures.extend(labelled("the leader", &on_leader));
        findings.failures.extend(labelled("a follower", &on_follower));
        findings.failures.extend(differences(&name, &on_leader, &on_follower));
        let replies = on_leader.replies.iter();
        findings.error_codes.extend(replies.filter_map(|(_, reply)| error_code(reply)));
    }
    findings
}

/// The code of an error in JSON.
fn error_code(reply: &Reply) -> Option<String> {
    let json: serde_json::Value = serde_json::from_slice(&reply.body).ok()?;
    Some(json.pointer("/error/code")?.as_str()?.to_owned())
}

async fn run(cluster: &Cluster, leader: u64, bucket: &str, on: u64, session: &Session) -> Report {
    cluster.create_bucket(leader, bucket, &session.policy).await;
    let digest = cluster.try_digest(leader).await.expect("the leader tells its digest");
    let base_revision = digest.bucket(bucket).revision;
    let place =
        Target { url: cluster.url(on).to_owned(), bucket: bucket.to_owned(), base_revision };
    session.run(&cluster.http, &place).await
}

/// The differences between the answers of two nodes: status, names of the headers, and body. Revisions, the
/// bucket's name, and random values that are kept, such as tokens, belong to each session.
fn differences(name: &str, leader: &Report, follower: &Report) -> Vec<String> {
    // A request without an answer is a failure already.
    let other = |line| follower.replies.iter().find(|(other, _)| *other == line);
    let pairs = leader.replies.iter().filter_map(|reply| Some((reply, other(reply.0)?)));
    pairs
        .filter(|((_, a), (_, b))| {
            let leader = summary(a, &format!("{name}-l"), &leader.kept);
            leader != summary(b, &format!("{name}-f"), &follower.kept)
        })
        .filter(|((_, a), _)| !is_about_the_node(a))
        .map(|((line, a), (_, b))| {
            format!("{name}.session line {line}: the leader answers {a}, a follower {b}")
        })
        .collect()
}

fn summary(reply: &Reply, bucket: &str, kept: &[(String, String)]) -> (u16, Vec<String>, String) {
    let mut headers: Vec<String> = reply.headers.keys().map(ToString::to_string).collect();
    headers.sort();
    headers.dedup();
    let drawn = kept.iter().filter(|(_, value)| value.len() >= DRAWN_LENGTH);
    let body = drawn.fold(reply.text(), |body, (word, value)| body.replace(value, word));
    let body = body.replace(bucket, "BUCKET");
    // A duration has no decimal point when it happens to be a whole number of seconds.
    let body = body.replace(|c: char| c.is_ascii_digit() || c == '.', "");
    (reply.status, headers, body)
}

/// Returns true if the answer is about the node itself, as status and metrics are.
fn is_about_the_node(reply: &Reply) -> bool {
    let text = reply.text();
    text.contains("\"members\"") || text.contains("# TYPE")
}
