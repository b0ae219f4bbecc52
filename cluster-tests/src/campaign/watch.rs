//! The workload `watch`: transactions of several keys, and watchers that reconnect at random nodes.
//!
//! Each stream is compared with the writers' own record. Between the revision at which it began and the one that it reached,
//! it must have every acknowledged write, once and in order, and no write that was rejected. Writes with an unknown outcome
//! may be there or not, but all streams must agree.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch::{Receiver, Sender};
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::history::{Finding, Verdict};
use crate::http::{Http, Outcome, Reply};
use crate::wait::holds;
use crate::watcher::{self, Commit, Watched};

/// The name of the workload and of its bucket.
pub(super) const WATCH: &str = "watch";
const WRITERS: u64 = 3;
const WATCHERS: usize = 4;
const WRITE_PAUSE: Duration = Duration::from_millis(25);
const ATTEMPT: Duration = Duration::from_secs(3);
/// Maximum time for a healed cluster to deliver the last write: longer than a watcher bears a silent connection.
const DRAIN: Duration = Duration::from_secs(40);

/// The outcome of a write, as its writer knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    Applied(u64),
    Rejected,
    Unknown,
}

/// A stream without a gap, and the revision after which it began.
type Stretch = (u64, Watched);

/// The workload while it runs.
pub(super) struct Watches {
    urls: Sender<Vec<String>>,
    stop: Sender<bool>,
    until: Sender<u64>,
    writers: JoinSet<Vec<(u64, Known)>>,
    watchers: JoinSet<Result<Vec<Stretch>, String>>,
}

impl Watches {
    pub(super) async fn start(cluster: &Cluster, node: u64) -> Result<Self, String> {
        cluster.create_bucket(node, WATCH, "").await;
        let (urls, stop, until) =
            (Sender::new(cluster.urls(&cluster.ids())), Sender::new(false), Sender::new(u64::MAX));
        let since = current_revision(&cluster.http, &urls.subscribe()).await?;
        let writers = (1..=WRITERS)
            .map(|first| write(cluster.http.clone(), urls.subscribe(), first, stop.subscribe()))
            .collect();
        let watchers = (0..WATCHERS)
            .map(|_| follow(cluster.http.clone(), urls.subscribe(), since, until.subscribe()))
            .collect();
        Ok(Watches { urls, stop, until, writers, watchers })
    }

    pub(super) fn set_nodes(&self, cluster: &Cluster) {
        self.urls.send_replace(cluster.urls(&cluster.ids()));
    }

    /// Stops the writers, waits until every watcher has caught up on a healed cluster, and judges the streams.
    pub(super) async fn finish(self, cluster: &Cluster) -> Verdict {
        self.set_nodes(cluster);
        self.stop.send_replace(true);
        let writes: BTreeMap<_, _> = self.writers.join_all().await.into_iter().flatten().collect();
        let judged = async {
            self.until.send_replace(current_revision(&cluster.http, &self.urls.subscribe()).await?);
            let watched = tokio::time::timeout(DRAIN, self.watchers.join_all()).await;
            let watched = watched.map_err(|_| "a watcher does not reach the last revision")?;
            judge(&writes, &watched.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
        };
        let (checked, finding) = match judged.await {
            Ok(checked) => (checked, Finding::Holds),
            Err(what) => (writes.len(), Finding::Violated { what, operations: Vec::new() }),
        };
        Verdict { checker: WATCH.to_owned(), workload: WATCH.to_owned(), checked, finding }
    }
}

/// The changes of a write, in the order of their keys.
fn changes(id: u64) -> Vec<(String, Option<String>)> {
    let keys = (0..=id % 3).map(|number| format!("k{number}-{}", id % 5));
    keys.map(|key| (key, Some(format!("w{id}")))).collect()
}

fn any(urls: &Receiver<Vec<String>>) -> String {
    fastrand::choice(urls.borrow().iter()).cloned().unwrap_or_default()
}

fn revision(reply: &Reply) -> Option<u64> {
    reply.header("x-kvdb-revision")?.parse().ok()
}

/// Waits for as long as faults may keep the cluster from responding.
async fn current_revision(http: &Http, urls: &Receiver<Vec<String>>) -> Result<u64, String> {
    let deadline = std::time::Instant::now() + 5 * DRAIN;
    loop {
        let reply =
            http.get(format!("{}/{WATCH}/?limit=1", any(urls))).timeout(ATTEMPT).send().await;
        if let Some(revision) =
            reply.ok().filter(|reply| reply.status == 200).as_ref().and_then(revision)
        {
            return Ok(revision);
        }
        holds(std::time::Instant::now() < deadline, || "the bucket cannot be read".to_owned())?;
        tokio::time::sleep(WRITE_PAUSE).await;
    }
}

async fn write(
    http: Http,
    urls: Receiver<Vec<String>>,
    first: u64,
    stop: Receiver<bool>,
) -> Vec<(u64, Known)> {
    let mut record = Vec::new();
    for id in (first..).step_by(WRITERS as usize).take_while(|_| !*stop.borrow()) {
        let sets = changes(id).into_iter().map(|(key, value)| json!({"set": key, "value": value}));
        let body = json!({"txn": sets.collect::<Vec<_>>()}).to_string();
        let call = http.post(format!("{}/{WATCH}", any(&urls)), body).timeout(ATTEMPT);
        let known = match call.outcome().await {
            Outcome::Done(reply) => revision(&reply).map_or(Known::Unknown, Known::Applied),
            Outcome::Refused(_) => Known::Rejected,
            Outcome::Unknown(_) => Known::Unknown,
        };
        record.push((id, known));
        tokio::time::sleep(WRITE_PAUSE).await;
    }
    record
}

/// The campaign's short logs lose history often. The watcher then begins again at the current revision, as a client would.
async fn follow(
    http: Http,
    urls: Receiver<Vec<String>>,
    mut since: u64,
    until: Receiver<u64>,
) -> Result<Vec<Stretch>, String> {
    let mut stretches = Vec::new();
    loop {
        let watched = watcher::follow(&urls, WATCH, since, until.clone()).await?;
        let is_gone = watched.is_gone;
        stretches.push((since, watched));
        if !is_gone {
            return Ok(stretches);
        }
        since = current_revision(&http, &urls).await?;
    }
}

/// Returns the number of commands that were compared.
fn judge(writes: &BTreeMap<u64, Known>, stretches: &[Stretch]) -> Result<usize, String> {
    let mut writes = writes.clone();
    for Commit { revision, changes: sent } in
        stretches.iter().flat_map(|(_, watched)| &watched.commits)
    {
        let id =
            sent.first().and_then(|(_, value)| value.as_ref()?.strip_prefix('w')?.parse().ok());
        let known = id.filter(|id| *sent == changes(*id)).and_then(|id| writes.get_mut(&id));
        let known = known.ok_or_else(|| format!("nobody wrote revision {revision}: {sent:?}"))?;
        // The first stream that has such a write decides what all others must have.
        if *known == Known::Unknown {
            *known = Known::Applied(*revision);
        }
        holds(*known == Known::Applied(*revision), || {
            format!("revision {revision} has {sent:?}, which is {known:?}")
        })?;
    }
    let mut applied: Vec<_> = writes
        .values()
        .filter_map(
            |known| if let Known::Applied(revision) = known { Some(*revision) } else { None },
        )
        .collect();
    applied.sort_unstable();
    for (since, Watched { commits, reached, .. }) in stretches {
        let mut sent = commits.iter().map(|commit| commit.revision);
        for expected in
            applied.iter().copied().filter(|at| at > since && at <= reached).map(Some).chain([None])
        {
            let next = sent.next();
            holds(next == expected, || {
                format!(
                    "a watch from {since} to {reached} has revision {next:?} instead of {expected:?}"
                )
            })?;
        }
    }
    Ok(stretches.iter().map(|(_, watched)| watched.commits.len()).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each stream is a list of revisions, with the write that it shows at each.
    fn judged(streams: &[&[(u64, u64)]]) -> Result<usize, String> {
        let writes = [
            (1, Known::Applied(11)),
            (2, Known::Unknown),
            (3, Known::Rejected),
            (4, Known::Applied(13)),
        ];
        let stretch = |commits: &&[(u64, u64)]| {
            let commits =
                commits.iter().map(|&(revision, id)| Commit { revision, changes: changes(id) });
            (10, Watched { commits: commits.collect(), reached: 13, ..Watched::default() })
        };
        judge(&writes.into(), &streams.iter().map(stretch).collect::<Vec<_>>())
    }

    #[test]
    fn streams_must_match_the_writes_and_each_other() {
        let (with, without) = (&[(11, 1), (12, 2), (13, 4)][..], &[(11, 1), (13, 4)][..]);
        assert_eq!([judged(&[with, with]), judged(&[without])], [Ok(6), Ok(2)]);
        for (streams, finding) in [
            (&[with, without][..], "Some(13) instead of Some(12)"),
            (&[&[(13, 4)]], "Some(13) instead of Some(11)"),
            (&[&[(11, 1)]], "None instead of Some(13)"),
            (&[&[(11, 1), (11, 1), (13, 4)]], "Some(11) instead of Some(13)"),
            (&[&[(13, 4), (11, 1)]], "Some(13) instead of Some(11)"),
            (&[&[(11, 1), (12, 3), (13, 4)]], "which is Rejected"),
            (&[&[(11, 1), (12, 4)]], "which is Applied(13)"),
            (&[&[(11, 1), (12, 9), (13, 4)]], "nobody wrote revision 12"),
        ] {
            let found = judged(streams).unwrap_err();
            assert!(found.contains(finding), "{streams:?}: {found}");
        }
    }
}
