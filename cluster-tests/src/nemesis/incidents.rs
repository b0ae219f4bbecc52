//! Faults to which the cluster must react. Each is injected, checked and repaired in one go.

use std::fmt;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::time::Duration;

use tokio::time::sleep;

use super::{Evidence, Fault, Kind, Task, Testbed, background, membership, node, pick, requests};
use crate::cluster::Cluster;
use crate::lab::{CLIENT_PORT, Filter, HARNESS, Needs, Network, shell};
use crate::launch::ADMIN_KEY;
use crate::process;
use crate::wait::{holds, poll};

/// The words of the trouble that a wrong reaction causes.
pub(crate) const MISHANDLED: &str = "was mishandled";
const BUCKET: &str = "incident";
/// The manual's 15 seconds, and one failed request.
const REACTION: Duration = Duration::from_secs(18);

macro_rules! incident {
    ($name:literal, $about:literal, $needs:ident, $run:ident) => {
        Kind {
            name: $name,
            about: $about,
            needs: Needs::$needs,
            alone: true,
            draw: |_| {
                Some(Box::new(Incident($name, |testbed, leader| Box::pin($run(testbed, leader)))))
            },
        }
    };
}

/// Each takes as long as a short history, so they run only if they are named.
pub const INCIDENTS: &[Kind] = &[
    incident!(
        "rollback",
        "a follower, and then the leader, starts from an old copy of its disk",
        Namespaces,
        rollback
    ),
    incident!("large-packets", "the leader's link drops large packets", Namespaces, large_packets),
    incident!("no-inodes", "the leader's disk has no inodes left", Disks, no_inodes),
    incident!("deleted-files", "a running node's files are deleted", Processes, deleted_files),
    incident!("clock-years", "all clocks are five years ahead", Clock, clock_years),
    incident!("outage", "all followers are down for 25 seconds", Processes, outage),
];

struct Incident(&'static str, fn(&mut Testbed, u64) -> Task<'_, Evidence>);

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl Fault for Incident {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let leader = pick::leader(testbed).await?;
            // An earlier incident may have created it.
            testbed.cluster.cli(leader, &["bucket", "create", "--id", BUCKET]);
            let result = self.1(testbed, leader).await;
            result.inspect_err(|why| testbed.troubles.push(format!("{self} {MISHANDLED}: {why}")))
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move { node::start(testbed, &testbed.cluster.ids()).await })
    }
}

/// Repeats a request at random nodes other than `except`, until it gets this status.
async fn expect(
    cluster: &Cluster,
    except: u64,
    (method, key, body): (&str, &str, &[u8]),
    status: u16,
) -> Result<(), String> {
    poll!(REACTION, {
        let id = fastrand::choice(cluster.others(except)).ok_or("there is no other node")?;
        let call =
            cluster.http.call(method, cluster.at(id, &format!("/{BUCKET}/{key}"))).body(body);
        let reply =
            call.timeout(Duration::from_secs(3)).send().await.map_err(|failure| failure.reason)?;
        holds(reply.status == status, || reply.to_string())
    })
    .map_err(|last| format!("{method} {key} got no {status} within {REACTION:?}: {last}"))
}

/// Requires that all nodes report the quarantine of one, and that it exports `key`. Then replaces it.
async fn replace_quarantined(
    testbed: &mut Testbed,
    id: u64,
    key: &str,
) -> Result<Evidence, String> {
    let cluster = &testbed.cluster;
    for asked in cluster.ids() {
        poll!(REACTION, {
            let status = cluster
                .http
                .get(cluster.at(asked, "/-/cluster"))
                .send()
                .await
                .map_err(|failure| failure.reason)?;
            let report = format!("node {id} is quarantined");
            holds(status.text().contains(&report), || {
                format!("node {asked} does not say that {report}")
            })
        })?;
    }
    let export = cluster.cli(id, &["bucket", "export", BUCKET, "--quarantined"]);
    holds(export.success && export.stdout.contains(key), || {
        format!("`{key}` was not exported: {}", export.stderr)
    })?;
    expect(cluster, id, ("PUT", "after", b""), 200).await?;
    membership::take_away(testbed, id).await?;
    Ok(format!("node {id} was quarantined, and replaced by {}", membership::add(testbed).await?))
}

async fn rollback(testbed: &mut Testbed, leader: u64) -> Result<Evidence, String> {
    let follower = testbed.cluster.others(leader).pop().ok_or("it needs three nodes")?;
    let first = roll_back(testbed, leader, follower, leader).await?;
    let leader = pick::leader(testbed).await?;
    let follower = testbed.cluster.others(leader).pop().ok_or("it needs three nodes")?;
    Ok(format!("{first}; {}", roll_back(testbed, leader, leader, follower).await?))
}

/// Leaves a write only on the node `ahead`, by putting the disk of `restored` back. One of the two is the leader.
async fn roll_back(
    testbed: &mut Testbed,
    leader: u64,
    restored: u64,
    ahead: u64,
) -> Result<Evidence, String> {
    let mut others = testbed.cluster.others(restored);
    others.retain(|id| *id != ahead);
    let [absent] = others.try_into().map_err(|_| "it needs three nodes")?;
    // Only this fault's own write may be lost, so the workloads are kept out meanwhile.
    let mut filter = Filter::default();
    for id in testbed.cluster.ids() {
        filter.input(id, format!("ip saddr {HARNESS} tcp dport {CLIENT_PORT} counter drop"));
    }
    let options = format!("--url {} --admin-key {ADMIN_KEY}", testbed.cluster.url(leader));
    let kvdb = |line: &str| {
        let line = format!("{} {line} {options}", process::binary().display());
        background::command(Network::inside(leader, &line))
    };
    let lost = format!("lost-{restored}");
    let data = testbed.cluster.data(restored).display().to_string();
    filter.install()?;
    node::kill(testbed, &[absent]).await?;
    kvdb(&format!("set {BUCKET} kept 1")).await?;
    node::pause(testbed, &[restored]).await?;
    background::command(shell(&format!("cp -a {data} {data}.old"))).await?;
    node::resume(testbed, &[restored]);
    if restored == leader {
        // The copy then lacks a term that this node has won.
        for to in [ahead, leader] {
            kvdb(&format!("cluster transfer {to}")).await?;
        }
    }
    kvdb(&format!("set {BUCKET} {lost} 1")).await?;
    // A node learns of a commit with the next entry, and records it with the one after that.
    for _ in 0..2 {
        kvdb(&format!("set {BUCKET} last 1")).await?;
    }
    node::kill(testbed, &[ahead, restored]).await?;
    filter.remove()?;
    testbed.cluster.wipe(restored);
    fs::rename(format!("{data}.old"), data).map_err(|error| error.to_string())?;
    node::start(testbed, &[restored, absent]).await?;
    expect(&testbed.cluster, ahead, ("GET", &lost, b""), 404).await?;
    node::start(testbed, &[ahead]).await?;
    replace_quarantined(testbed, ahead, &lost).await
}

async fn large_packets(testbed: &mut Testbed, leader: u64) -> Result<Evidence, String> {
    let mut filter = Filter::default();
    for other in testbed.cluster.others(leader) {
        for (from, to) in [(leader, other), (other, leader)] {
            filter.input(
                to,
                format!("ip saddr {} meta length > 1400 counter drop", Network::address(from)),
            );
        }
    }
    filter.install()?;
    // A follower could not forward this write. It cannot succeed, and blocks the leader's log.
    let put = testbed
        .cluster
        .http
        .put(testbed.cluster.at(leader, &format!("/{BUCKET}/large")), noise(4096));
    let _ = put.timeout(Duration::from_secs(1)).send().await;
    let written = expect(&testbed.cluster, leader, ("PUT", "large", &noise(4096)), 200).await;
    let dropped = filter.counted_in_all()?;
    filter.remove()?;
    written
        .and(successor(testbed, leader).await)
        .map(|successor| format!("{dropped} packets were dropped; {successor}"))
}

async fn no_inodes(testbed: &mut Testbed, leader: u64) -> Result<Evidence, String> {
    let dir = tempfile::tempdir_in(testbed.lab.disk(leader)?.path())
        .map_err(|error| error.to_string())?;
    let mut names = 0_u64..;
    for _ in 0..80 {
        // The node may have deleted files since the last write.
        let fill = || names.find_map(|name| File::create(dir.path().join(name.to_string())).err());
        let error = tokio::task::block_in_place(fill).map(|error| error.kind());
        holds(error == Some(ErrorKind::StorageFull), || {
            format!("creating files ended with {error:?}")
        })?;
        expect(&testbed.cluster, leader, ("PUT", "large", &noise(1 << 20)), 200).await?;
    }
    successor(testbed, leader).await
}

async fn successor(testbed: &mut Testbed, old: u64) -> Result<Evidence, String> {
    let new = requests::await_leader(testbed, REACTION).await?.node_id;
    holds(new != old, || format!("node {old} still leads"))
        .map(|()| format!("node {new} has taken over from {old}"))
}

async fn deleted_files(testbed: &mut Testbed, leader: u64) -> Result<Evidence, String> {
    let id = if testbed.rng.bool() { leader } else { pick::one(testbed).ok_or("no node runs")? };
    expect(&testbed.cluster, id, ("PUT", "kept", b""), 200).await?;
    let read = testbed.cluster.http.get(testbed.cluster.at(id, &format!("/{BUCKET}/kept")));
    read.send().await.map_err(|failure| failure.reason)?;
    // The node must not create a file while the directory is emptied.
    node::pause(testbed, &[id]).await?;
    background::command(shell(&format!(
        "find {} -mindepth 1 -delete",
        testbed.cluster.data(id).display()
    )))
    .await?;
    node::resume(testbed, &[id]);
    replace_quarantined(testbed, id, "kept").await
}

async fn clock_years(testbed: &mut Testbed, leader: u64) -> Result<Evidence, String> {
    let Testbed { cluster, lab, .. } = testbed;
    expect(cluster, leader, ("PUT", "day?ttl=86400", b""), 200).await?;
    for (days, hold) in [(5 * 365, 8), (0, 0)] {
        cluster
            .ids()
            .into_iter()
            .try_for_each(|id| lab.clock()?.shift(id, Duration::from_secs(days * 86_400), true))?;
        sleep(Duration::from_secs(hold)).await;
    }
    expect(cluster, leader, ("PUT", "second?ttl=1", b""), 200).await?;
    expect(cluster, leader, ("GET", "second", b""), 404).await?;
    expect(cluster, leader, ("GET", "day", b""), 200).await?;
    Ok("keys expire neither early nor late".to_owned())
}

async fn outage(testbed: &mut Testbed, leader: u64) -> Result<Evidence, String> {
    let killed = node::kill(testbed, &testbed.cluster.others(leader)).await;
    sleep(Duration::from_secs(25)).await;
    killed
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    fastrand::fill(&mut noise);
    noise
}
