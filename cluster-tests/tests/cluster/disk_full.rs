//! Disks that fill up: by the cluster's own data, over and over, and by the files of others.
//!
//! Each node has a disk of its own, an ext4 image on a loop device, which needs root. `KVDB_DISK_MIB` sets the size of the
//! disks and `KVDB_DISK_ROUNDS` how often they are filled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use cluster_tests::cli::Cli;
use cluster_tests::cluster::Cluster;
use cluster_tests::connections::Connections;
use cluster_tests::counter::Counter;
use cluster_tests::http::{Call, Outcome};
use cluster_tests::lab::Disk;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::location::Location;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::{sized, skip};
use cluster_tests::wait::{self, holds};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::sync::{Mutex, RwLock};
use tokio::task::JoinSet;

const MIB: u64 = 1 << 20;
const CLIENTS: usize = 8;
/// Size of a value.
const VALUE_BYTES: usize = 128 << 10;
/// Keys of a round that are never deleted.
const KEPT: usize = 20;
/// Time without an acknowledged write after which the disks count as full: longer than a snapshot or a compaction takes.
const QUIET: Duration = Duration::from_secs(8);
/// Pause of a writer after each write: together they write less in a second than the reserve, as the manual demands.
const WRITE_PAUSE: Duration = Duration::from_millis(100);
/// Pause of a writer after the disks were full.
const FULL_PAUSE: Duration = Duration::from_millis(250);
/// Maximum time until the disks are full, and until writes come back.
const PATIENCE: Duration = Duration::from_secs(240);
/// Keys that one transaction deletes.
const DELETED_AT_ONCE: usize = 200;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Three nodes, each on a disk of its own; `None` without root.
async fn cluster(scenario: &Scenario, mib: u64) -> Option<(Cluster, BTreeMap<u64, Disk>)> {
    let launch = Launch::of(3).flag("--write-buffer-bytes", reserve(mib) / 8);
    cluster_of(launch, scenario, mib).await
}

async fn cluster_of(
    launch: Launch,
    scenario: &Scenario,
    mib: u64,
) -> Option<(Cluster, BTreeMap<u64, Disk>)> {
    if !nix::unistd::Uid::effective().is_root() {
        skip("mounting disk images needs root");
        return None;
    }
    let (mut places, mut disks) = (Vec::new(), BTreeMap::new());
    for id in 1..=launch.nodes {
        let site = scenario.dir().join(format!("site-{id}"));
        std::fs::create_dir(&site).unwrap();
        let disk = match Disk::of(&site, mib * MIB) {
            Ok(disk) => disk,
            Err(why) => {
                skip(&format!("cannot mount a disk image: {why}"));
                return None;
            }
        };
        places.push(Location::on_loopback(id, disk.path().join("data")));
        disks.insert(id, disk);
    }
    let launch = launch.flag("--disk-reserve-bytes", reserve(mib));
    let mut cluster = Cluster::launch_at(&launch, scenario.dir().join("logs"), places);
    cluster.ready().await;
    Some((cluster, disks))
}

/// The reserve on a disk: an eighth of it.
fn reserve(mib: u64) -> u64 {
    mib * MIB / 8
}

/// The value of a key, which follows from its number: text that cannot be compressed.
fn value(serial: u64) -> String {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut random = fastrand::Rng::with_seed(7);
        (0..2 * VALUE_BYTES).map(|_| random.alphanumeric()).collect()
    });
    let from = usize::try_from(serial).unwrap() % VALUE_BYTES;
    format!("{serial} {}", TEXT.get(from..from + VALUE_BYTES).unwrap())
}

fn path(round: u64, serial: u64) -> String {
    format!("/round-{round}/{serial:08}")
}

/// Writers that never stop, and the fate of their writes.
struct Writers {
    urls: Vec<String>,
    /// The round, whose bucket they write to. Each holds it for the time of a call.
    round: RwLock<u64>,
    serial: AtomicU64,
    stored: Mutex<BTreeSet<(u64, u64)>>,
    unknown: Mutex<BTreeSet<(u64, u64)>>,
    acked: AtomicU64,
    full: AtomicU64,
    refused: AtomicU64,
    stopped: AtomicBool,
}

impl Writers {
    fn start(urls: Vec<String>) -> (Arc<Self>, JoinSet<()>) {
        let writers = Arc::new(Writers {
            urls,
            round: RwLock::new(1),
            serial: AtomicU64::new(0),
            stored: Mutex::default(),
            unknown: Mutex::default(),
            acked: AtomicU64::new(0),
            full: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        (0..CLIENTS).for_each(|client| drop(tasks.spawn(Arc::clone(&writers).write(client))));
        (writers, tasks)
    }

    async fn write(self: Arc<Self>, client: usize) {
        let mut connections =
            Connections::with_timeouts(Duration::from_secs(5), Duration::from_secs(15));
        let mut urls = self.urls.iter().cycle().skip(client);
        while !self.stopped.load(Ordering::Relaxed) {
            let serial = self.serial.fetch_add(1, Ordering::Relaxed);
            let round = self.round.read().await;
            let (url, path) = (urls.next().unwrap(), path(*round, serial));
            let answer = connections.call("PUT", url, &path, &value(serial)).await;
            let is_full = answer.as_ref().is_ok_and(|reply| reply.status == 507);
            match Outcome::of(answer) {
                Outcome::Done(_) => {
                    self.acked.fetch_add(1, Ordering::Relaxed);
                    self.stored.lock().await.insert((*round, serial));
                    drop(round);
                    tokio::time::sleep(WRITE_PAUSE).await;
                    continue;
                }
                Outcome::Unknown(_) => drop(self.unknown.lock().await.insert((*round, serial))),
                Outcome::Refused(reason) if is_full => {
                    assert!(reason.contains("no space on disk"), "{reason}");
                    self.full.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(FULL_PAUSE).await;
                }
                Outcome::Refused(_) => drop(self.refused.fetch_add(1, Ordering::Relaxed)),
            }
            drop(round);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Waits until the disks are full: all writes are refused for a while.
    async fn until_full(&self) {
        let full = self.full.load(Ordering::Relaxed);
        self.until_stalled(|| self.full.load(Ordering::Relaxed) > full).await;
    }

    /// Waits until a condition holds and no write has been acknowledged for a while.
    async fn until_stalled(&self, condition: impl Fn() -> bool) {
        let (mut last, mut since) = (self.acked(), Instant::now());
        wait::until("the disks to be full", PATIENCE, async || {
            let acked = self.acked();
            if acked != std::mem::replace(&mut last, acked) {
                since = Instant::now();
            }
            holds(condition() && since.elapsed() > QUIET, || format!("{acked} are acknowledged"))
        })
        .await;
    }

    /// Waits until some more writes are acknowledged.
    async fn until_taken(&self) -> Duration {
        let (before, begun) = (self.acked(), Instant::now());
        wait::until("writes to come back", PATIENCE, async || {
            let acked = self.acked();
            holds(acked > before + 50, || format!("{acked}, {before} before"))
        })
        .await;
        begun.elapsed()
    }
}

/// Makes a deletion, again if need be: leadership may move meanwhile, and to delete a key twice does no harm.
async fn until_done(call: Call) {
    let delete = async move || {
        let reply = call.clone().send().await.map_err(|failure| failure.reason)?;
        holds(reply.status < 300 || reply.status == 404, || reply.to_string())
    };
    wait::until("a deletion", PATIENCE, delete).await;
}

/// Deletes keys of a bucket, one by one or by transactions.
async fn delete(cluster: &Cluster, round: u64, keys: &[u64], one_by_one: bool) {
    let (leader, mut calls) = (cluster.status(1).await.leader.unwrap(), JoinSet::new());
    let chunk = keys.len().div_ceil(CLIENTS).max(1);
    for keys in keys.chunks(chunk) {
        let calls_of_one = if one_by_one { 1 } else { DELETED_AT_ONCE };
        for keys in keys.chunks(calls_of_one) {
            let call = if let [key] = keys {
                cluster.http.call("DELETE", cluster.at(leader, &path(round, *key)))
            } else {
                let deletions: Vec<_> =
                    keys.iter().map(|key| format!(r#"{{"delete":"{key:08}"}}"#)).collect();
                let body = format!(r#"{{"txn":[{}]}}"#, deletions.join(","));
                cluster.http.post(cluster.at(leader, &format!("/round-{round}")), body)
            };
            if calls.len() >= CLIENTS {
                calls.join_next().await.unwrap().unwrap();
            }
            calls.spawn(until_done(call.follow()));
        }
    }
    while let Some(done) = calls.join_next().await {
        done.unwrap();
    }
}

/// Counts the acknowledged keys that a node lacks or has otherwise.
async fn lost(cluster: &Cluster, id: u64, stored: &BTreeSet<(u64, u64)>) -> usize {
    let (stored, mut readers): (Vec<_>, _) = (stored.iter().copied().collect(), JoinSet::new());
    for keys in stored.chunks(stored.len().div_ceil(CLIENTS).max(1)) {
        let (url, keys) = (cluster.url(id).to_owned(), keys.to_vec());
        readers.spawn(async move {
            let (mut connections, mut lost) = (Connections::default(), 0);
            for (round, serial) in keys {
                let reply = connections.call("GET", &url, &path(round, serial), "").await;
                let reply = reply.unwrap_or_else(|failure| panic!("{}", failure.reason));
                lost += usize::from(reply.status != 200 || reply.text() != value(serial));
            }
            lost
        });
    }
    readers.join_all().await.into_iter().sum()
}

/// Stops the writers, checks that all nodes have all acknowledged keys, and prints the outcomes.
async fn conclude(
    scenario: &Scenario,
    cluster: &mut Cluster,
    (writers, mut tasks): (Arc<Writers>, JoinSet<()>),
) {
    writers.stopped.store(true, Ordering::Relaxed);
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
    scenario.phase("read every key on every node");
    cluster.agree().await;
    let stored = writers.stored.lock().await.clone();
    let mut missing = 0;
    for id in cluster.ids() {
        missing += lost(cluster, id, &stored).await;
    }
    scenario.figure("acknowledged", writers.acked());
    scenario.figure("refused because the disks were full", writers.full.load(Ordering::Relaxed));
    scenario.figure("refused for another reason", writers.refused.load(Ordering::Relaxed));
    scenario.figure("unknown", writers.unknown.lock().await.len());
    scenario.figure("lost", missing);
    assert_eq!(missing, 0);
    assert_eq!(cluster.running().len(), 3, "no node ends");
}

async fn until_disk_wait(cluster: &Cluster, id: u64, expected: bool) {
    wait::until("the warning to change", Duration::from_secs(30), async || {
        let status = cluster.admin("GET", id, "/-/cluster", "").await.text();
        holds(status.contains("\"disk_wait\"") == expected, || status)
    })
    .await;
}

fn put(cluster: &Cluster, path: &str, serial: u64) -> Call {
    cluster.http.put(cluster.at(1, path), value(serial))
}

/// Fills the disks with the bucket `large`, so that the bucket `small` takes no write. Returns the number of values.
async fn fill(cluster: &Cluster, secret_key: &str) -> u64 {
    for bucket in ["large", "small"] {
        cluster
            .create_bucket(1, bucket, &format!("secret_key={secret_key}&open_writes=true"))
            .await;
    }
    let (mut serial, mut written) = (0, Instant::now());
    while written.elapsed() < QUIET {
        let reply = put(cluster, &format!("/large/{serial}"), serial).send().await;
        if reply.is_ok_and(|reply| reply.status == 200) {
            (serial, written) = (serial + 1, Instant::now());
        }
        tokio::time::sleep(WRITE_PAUSE / 5).await;
    }
    put(cluster, "/small/k", 0).expect(507).await;
    serial
}

async fn until_writable(cluster: &Cluster) {
    wait::until("a write", PATIENCE, async || {
        let reply = put(cluster, "/small/k", 0).send().await.map_err(|failure| failure.reason)?;
        holds(reply.status == 200, || reply.to_string())
    })
    .await;
}

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        /// Others take the space: first on the leader, then on a follower to the last byte, then everywhere.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_disk_is_filled_by_others() {
            const MIB_EACH: u64 = 1024;
            let scenario = Scenario::begin_on_disk("disk-taken");
            scenario.phase("three nodes");
            let Some((mut cluster, disks)) = cluster(&scenario, MIB_EACH).await else { return };
            let pids = cluster.pids();
            cluster.create_bucket(1, "round-1", "").await;
            let load = Writers::start(cluster.urls(&[1, 2, 3]));
            let writers = Arc::clone(&load.0);
            writers.until_taken().await;

            scenario.phase("the leader's disk alone is nearly full");
            let full = cluster.leader().await;
            let filler = disks[&full].take(reserve(MIB_EACH) * 9 / 10).unwrap();
            wait::until("another leader", Duration::from_secs(20), async || {
                let leader = cluster.try_leader().await?;
                holds(leader != full, || format!("{leader} leads"))
            })
            .await;
            writers.until_taken().await;
            assert_eq!(writers.full.load(Ordering::Relaxed), 0, "no write is refused");

            scenario.phase("now a follower, it is full to the last byte");
            std::fs::remove_file(&filler).unwrap();
            let filler = disks[&full].take(0).unwrap();
            for _ in 0..5 {
                writers.until_taken().await;
            }
            assert_eq!(writers.full.load(Ordering::Relaxed), 0, "no write is refused");
            std::fs::remove_file(&filler).unwrap();
            wait::until("the follower to catch up", Duration::from_secs(60), async || {
                let (one, other) = (cluster.try_status(full).await?, cluster.leader().await);
                let last = cluster.try_status(other).await?.last_log_index;
                let near = one.applied_index.zip(last).is_some_and(|(one, last)| one + 500 > last);
                holds(near, || format!("{:?} of {last:?}", one.applied_index))
            })
            .await;

            scenario.phase("all disks are full to the last byte");
            let fillers: Vec<_> = disks.values().map(|disk| disk.take(0).unwrap()).collect();
            writers.until_stalled(|| true).await;
            assert_eq!(cluster.running().len(), 3, "they wait");
            fillers.iter().for_each(|filler| std::fs::remove_file(filler).unwrap());
            let took = writers.until_taken().await;
            scenario.figure("writes came back after", format!("{:.1} s", took.as_secs_f64()));
            assert_eq!(cluster.pids(), pids);
            conclude(&scenario, &mut cluster, load).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_full_cluster_accepts_writes_again_after_a_bucket_has_moved_away() {
            let scenario = Scenario::begin_on_disk("disk-move");
            let Some((cluster, _disks)) = cluster(&scenario, 96).await else { return };
            let old = crate::moves::Side::of(cluster).await;
            let new =
                crate::moves::Side::of(Cluster::launch(&Launch::of(1), scenario.dir().join("new")))
                    .await;
            let serial = fill(&old.cluster, "owner").await;
            for action in ["", " --finish"] {
                old.ok(&format!("bucket move large --yes --to {}{action}", new.cluster.url(1)));
            }
            until_writable(&old.cluster).await;
            let last = new.cluster.http.get(new.cluster.at(1, &format!("/large/{}", serial - 1)));
            assert_eq!(last.expect(200).await.text(), value(serial - 1));
        }

        /// A compaction copies the deleted rows that a reader can still see, so a stalled export makes it run out of space.
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn writes_come_back_after_a_compaction_ran_out_of_space() {
            let scenario = Scenario::begin_on_disk("disk-compaction");
            let launch = Launch::of(1).flag("--write-buffer-bytes", reserve(96) / 8);
            let Some((cluster, disks)) = cluster_of(launch, &scenario, 96).await else { return };
            // Deleting the bucket revokes any other key, which would end an export that has not stalled yet.
            fill(&cluster, ADMIN_KEY).await;
            let socket = TcpSocket::new_v4().unwrap();
            // A buffer that grows could take the whole export.
            socket.set_recv_buffer_size(4096).unwrap();
            let address = cluster.url(1).trim_start_matches("http://").parse().unwrap();
            let mut export = socket.connect(address).await.unwrap();
            let request =
                format!("GET /large/?export HTTP/1.0\r\nauthorization: Bearer {ADMIN_KEY}\r\n\r\n");
            export.write_all(request.as_bytes()).await.unwrap();
            let mut status = [0; 12];
            export.read_exact(&mut status).await.unwrap();
            assert_eq!(&status, b"HTTP/1.0 200");

            cluster
                .http
                .call("DELETE", cluster.at(1, "/large/?confirm=large"))
                .bearer(ADMIN_KEY)
                .expect(200)
                .await;
            let log = disks[&1].path().join("data/state/db-1/LOG");
            wait::until("RocksDB to reject a compaction", PATIENCE, async || {
                let log = std::fs::read_to_string(&log).map_err(|error| error.to_string())?;
                holds(log.contains("Compaction too large"), || cluster.log_tail(1))
            })
            .await;
            drop(export);
            until_writable(&cluster).await;
            cluster.until_logged(1, "the space of deleted rows is not free yet").await;
        }

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_disk_is_filled_and_emptied_over_and_over() {
                let scenario = Scenario::begin_on_disk("disk-full");
                let (mib, rounds) =
                    (setting("KVDB_DISK_MIB", sized(256, 384)), setting("KVDB_DISK_ROUNDS", 3));
                scenario.phase(&format!("three nodes with disks of {mib} MiB"));
                let Some((mut cluster, _disks)) = cluster(&scenario, mib).await else { return };
                let pids = cluster.pids();
                for round in 1..=rounds + 1 {
                    cluster.create_bucket(1, &format!("round-{round}"), "").await;
                }
                let (writers, tasks) = Writers::start(cluster.urls(&[1, 2, 3]));
                for round in 1..=rounds {
                    writers.until_full().await;
                    let stored: Vec<u64> = {
                        *writers.round.write().await += 1;
                        let stored = writers.stored.lock().await;
                        stored
                            .iter()
                            .filter(|(of, _)| *of == round)
                            .map(|(_, serial)| *serial)
                            .collect()
                    };
                    scenario.phase(&format!("round {round}: full with {} keys", stored.len()));
                    // Writes wait only for a majority, so the node with the slowest disk may still be catching up.
                    cluster.agree().await;
                    let some: BTreeSet<_> =
                        stored.iter().take(KEPT).map(|serial| (round, *serial)).collect();
                    for id in 1..=3 {
                        assert_eq!(
                            lost(&cluster, id, &some).await,
                            0,
                            "a full node {id} answers reads"
                        );
                    }
                    // The whole bucket, or its keys one by one or many at a time.
                    let how = round % 3;
                    let deleted =
                        if how == 0 { &stored[..] } else { &stored[KEPT.min(stored.len())..] };
                    {
                        let mut all = writers.stored.lock().await;
                        all.retain(|(of, serial)| *of != round || !deleted.contains(serial));
                    }
                    if how == 0 {
                        let bucket =
                            cluster.at(1, &format!("/round-{round}/?confirm=round-{round}"));
                        cluster.http.call("DELETE", bucket).must(PATIENCE).await;
                    } else {
                        delete(&cluster, round, deleted, how == 1).await;
                    }
                    let took = writers.until_taken().await;
                    scenario
                        .figure("writes came back after", format!("{:.1} s", took.as_secs_f64()));
                    assert_eq!(cluster.pids(), pids);
                    assert_eq!(cluster.running().len(), 3, "no node ends");
                }
                scenario.figure("rounds", rounds);
                conclude(&scenario, &mut cluster, (writers, tasks)).await;
            }

            /// Frequent snapshots make it likely that the disk is full during a flush, which stops RocksDB until it resumes.
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_follower_recovers_from_a_disk_that_is_briefly_full() {
                let scenario = Scenario::begin_on_disk("disk-brief");
                let launch = Launch::of(3)
                    .snapshot_entries(50)
                    .keep_entries(200)
                    .flag("--write-buffer-bytes", MIB);
                let Some((mut cluster, disks)) = cluster_of(launch, &scenario, 512).await else {
                    return;
                };
                let (leader, pids) = (cluster.leader().await, cluster.pids());
                let follower = cluster.others(leader)[0];
                let counter = Counter::create(&cluster, leader, "counted").await;
                let load = counter.load(cluster.urls(&[leader]), 2).with_think_time(sized(5, 0));
                for round in 0..6 {
                    load.more_acked(200, PATIENCE).await;
                    let filler = disks[&follower].take(0).unwrap();
                    load.more_acked(100, PATIENCE).await;
                    tokio::time::sleep(Duration::from_millis(400 * round)).await;
                    if round == 5 {
                        until_disk_wait(&cluster, follower, true).await;
                    }
                    std::fs::remove_file(filler).unwrap();
                    let last = cluster.status(leader).await.last_log_index;
                    wait::until(
                        "the follower to take snapshots again",
                        Duration::from_secs(30),
                        async || {
                            let status = cluster.try_status(follower).await?;
                            holds(status.snapshot_index > last, || format!("{status:?}"))
                        },
                    )
                    .await;
                }
                until_disk_wait(&cluster, follower, false).await;
                load.stop().await;
                cluster.agree().await;
                assert_eq!((cluster.pids(), cluster.running().len()), (pids, 3), "no node ends");
            }
        }
    }
}
