//! Rows about keys with a time to live.

use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use cluster_tests::wait::holds;
use tokio::task::JoinSet;

use super::row::Measured;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::{DatabaseCluster as _, Dataset, READY, wait_for};
use crate::machine::cpu_seconds;
use crate::settings::CLIENTS;
use crate::stats::format_figure;
use crate::testbed::Testbed;

const BUCKET: &str = "brief";
/// Seconds after the last write by which all keys must be gone: their lifetime, the interval of sweeps, and one more.
const GONE_SECONDS_MAX: f64 = 3.0;
const IDLE_PERCENT_MAX: f64 = 2.0;
/// Long enough to include the leader's periodic tasks.
const IDLE_TIME: Duration = Duration::from_secs(20);

pub(super) fn backlog(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let keys = testbed.settings.scaled(1_000_000, 100_000);
    let mut ours = testbed.start_kvdb("expiry", &Launch::of(3))?;
    let leader = ours.leader_id()?;
    testbed.runtime.block_on(ours.cluster.create_bucket(leader, BUCKET, "default_ttl=1"));
    let mut writing = Duration::ZERO;
    let seconds = |testbed: &mut Testbed| {
        let begun = Instant::now();
        ours.insert(&Dataset::values(BUCKET, 0..keys))?;
        writing = begun.elapsed();
        wait_for("the keys to be removed", READY, || {
            let stored =
                testbed.runtime.block_on(ours.cluster.try_digest(leader))?.bucket(BUCKET).keys;
            holds(stored == 0, || format!("{stored} are stored"))
        })?;
        Ok((begun.elapsed() - writing).as_secs_f64())
    };
    let rounds = testbed.measure_rounds(1, seconds, |_| Ok(GONE_SECONDS_MAX))?;
    let [keys, seconds] = [keys as f64, writing.as_secs_f64()].map(format_figure);
    Ok(Measured { rounds, note: format!("{keys} keys, written in {seconds} s") })
}

pub(super) fn idle_buckets(testbed: &mut Testbed) -> Result<Measured, String> {
    let (buckets, time) = testbed.settings.scaled((50_000, IDLE_TIME), (2000, IDLE_TIME / 10));
    let mut ours = testbed.start_kvdb("buckets", &Launch::of(3))?;
    let leader = ours.leader_id()?;
    testbed.runtime.block_on(create_buckets(&ours, leader, buckets));
    ours.settle()?;
    let pid = ours.cluster.process(leader).pid();
    let percent = |_: &mut Testbed| {
        let before = cpu_seconds(pid);
        std::thread::sleep(time);
        Ok(100.0 * (cpu_seconds(pid) - before) / time.as_secs_f64())
    };
    let rounds = testbed.measure_rounds(1, percent, |_| Ok(IDLE_PERCENT_MAX))?;
    Ok(Measured { rounds, note: format!("{} buckets", format_figure(buckets as f64)) })
}

/// Creates buckets, each with a key that lives for a day.
async fn create_buckets(ours: &KvdbCluster, leader: u64, buckets: usize) {
    let mut clients = JoinSet::new();
    for first in 0..CLIENTS {
        let (http, url) = (ours.cluster.http.clone(), ours.cluster.url(leader).to_string());
        clients.spawn(async move {
            for number in (first..buckets).step_by(CLIENTS) {
                let form = http.post(format!("{url}/"), format!("id=b{number}"));
                form.header("content-type", "application/x-www-form-urlencoded").expect(201).await;
                http.put(format!("{url}/b{number}/k?ttl=86400"), "v").expect(200).await;
            }
        });
    }
    clients.join_all().await;
}
