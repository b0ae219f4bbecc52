//! Uploads the example scripts of a folder, and runs the session of each on every node.

use std::collections::BTreeMap;
use std::path::Path;

use super::read_texts;
use crate::cluster::Cluster;
use crate::scenario::Scenario;
use crate::session::{Session, Target};

/// Runs the session of every example on every node, and returns what differs from the sessions.
///
/// # Panics
/// When an example has no session or a session no example, or when one cannot be read or uploaded.
pub async fn run_folders(
    scenario: &Scenario,
    cluster: &mut Cluster,
    scripts: &Path,
    sessions: &BTreeMap<String, String>,
) -> Vec<String> {
    let leader = cluster.leader().await;
    let examples = read_texts(scripts, "lua");
    let (names, covered): (Vec<_>, Vec<_>) = (examples.keys().collect(), sessions.keys().collect());
    assert_eq!(names, covered, "each example has a session and each session an example");

    let mut failures = Vec::new();
    for id in cluster.ids() {
        let role = if id == leader { "the leader" } else { "a follower" };
        scenario.phase(&format!("every example on node {id}, {role}"));
        let shared = format!("examples-{id}");
        prepare(cluster, id, &shared, "", None, &examples).await;
        for ((name, text), source) in sessions.iter().zip(examples.values()) {
            let session = Session::parse(text).unwrap_or_else(|e| panic!("{name}.session: {e}"));
            let mut bucket = shared.clone();
            if !session.policy.is_empty() {
                bucket = format!("examples-{id}-{name}");
                prepare(cluster, id, &bucket, &session.policy, session.secret(), &examples).await;
            }
            let place = Target { url: cluster.url(id).to_owned(), bucket, base_revision: 0 };
            let report = session.run(&cluster.http, &place).await;
            let found = report.failures.into_iter();
            failures.extend(found.map(|failure| format!("node {id}, {name}.session {failure}")));
            let hops = report.replies.iter().map(|(_, reply)| reply.hops).max();
            // A follower runs a script itself if it cannot write.
            let redirected = id != leader && !upload_query(source).contains("readonly");
            if hops != Some(redirected.into()) {
                failures.push(format!("{name}.session on {role}: {hops:?} redirects"));
            }
        }
    }
    failures
}

/// Creates a bucket with every example in it, uploaded as its first lines say.
async fn prepare(
    cluster: &Cluster,
    id: u64,
    bucket: &str,
    policy: &str,
    secret: Option<&str>,
    examples: &BTreeMap<String, String>,
) {
    cluster.create_bucket(id, bucket, policy).await;
    for (name, source) in examples {
        let name = format!("{name}{}", upload_query(source));
        cluster.put_script_as(id, bucket, &name, source, secret).await;
    }
}

/// The query with which an example is uploaded: the text after `-- upload: ` in it.
fn upload_query(source: &str) -> &str {
    source.lines().find_map(|line| line.strip_prefix("-- upload: ")).unwrap_or_default()
}
