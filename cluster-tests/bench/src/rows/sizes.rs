//! Rows about the amount of data: memory and restart.

use std::time::Instant;

use cluster_tests::launch::Launch;
use kvdb::cli::bench::generator::Report;

use super::row::Measured;
use crate::clients::Operation;
use crate::clients::kvdb_http::VALUES;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::{DatabaseCluster, Dataset, READY, wait_for};
use crate::load::{run_etcd_load, run_kvdb_load};
use crate::machine::resident_bytes;
use crate::progress::print_progress;
use crate::settings::CLIENTS;
use crate::stats::format_figure;
use crate::testbed::Testbed;

/// Maximum number of rounds for rows with restarts.
const RESTARTS_MAX: usize = 5;

/// Returns the mean memory of a node, in MiB.
pub(super) fn memory_per_node(cluster: &dyn DatabaseCluster) -> f64 {
    let pids = cluster.pids();
    let all: f64 = pids.iter().copied().map(resident_bytes).sum();
    all / pids.len() as f64 / f64::from(1 << 20)
}

fn million_keys(testbed: &Testbed) -> u64 {
    testbed.settings.scaled(1_000_000, 100_000)
}

/// Starts KVdb and etcd and fills them in steps, for the plot, unless a row has done so before.
fn start_large_databases(testbed: &mut Testbed) -> Result<(), String> {
    if testbed.million_keys.is_some() {
        return Ok(());
    }
    testbed.clear();
    let keys = million_keys(testbed);
    let mut ours =
        testbed.start_kvdb("million", &Launch::of(3).flag("--state-memory-bytes", 64 << 20))?;
    let mut etcd = testbed.start_etcd("million")?;
    let mut loaded = 0;
    for part in [20, 5, 1] {
        let until = keys / part;
        add_keys(testbed, &mut ours, loaded..until, "KVdb", run_puts)?;
        add_keys(testbed, &mut etcd, loaded..until, "etcd", |testbed, etcd, keys| {
            let plan = testbed.settings.closed(CLIENTS);
            run_etcd_load(&plan, etcd.leader_url()?, testbed.seed(), Operation::Put(keys))
        })?;
        loaded = until;
    }
    testbed.million_keys = Some((ours, etcd));
    Ok(())
}

fn run_puts(testbed: &mut Testbed, ours: &mut KvdbCluster, keys: u64) -> Result<Report, String> {
    let plan = testbed.settings.closed(CLIENTS);
    run_kvdb_load(&plan, &ours.leader_url()?, testbed.seed(), Operation::Put(keys))
}

/// Adds keys, and stores the memory use for the plot.
fn add_keys<S: DatabaseCluster>(
    testbed: &mut Testbed,
    cluster: &mut S,
    keys: std::ops::Range<u64>,
    name: &str,
    put: impl Fn(&mut Testbed, &mut S, u64) -> Result<Report, String>,
) -> Result<(), String> {
    print_progress(&format!("   {}: keys {} to {}", cluster.name(), keys.start, keys.end));
    let all = keys.end;
    cluster.insert(&Dataset::values(VALUES, keys))?;
    let count = all as f64;
    testbed.series.memory.add(name, (count, memory_per_node(cluster)));
    // The rows measure a cluster that has also served clients.
    put(testbed, cluster, all)?;
    Ok(())
}

pub(super) fn memory(testbed: &mut Testbed) -> Result<Measured, String> {
    start_large_databases(testbed)?;
    let rounds = testbed.measure_rounds(
        1,
        |testbed| Ok(memory_per_node(&testbed.million_keys.as_ref().ok_or("not loaded")?.0)),
        |testbed| Ok(memory_per_node(&testbed.million_keys.as_ref().ok_or("not loaded")?.1)),
    )?;
    let note = format!(
        "{} keys, after loading and some writes",
        format_figure(million_keys(testbed) as f64)
    );
    Ok(Measured { rounds, note })
}

pub(super) fn restart(testbed: &mut Testbed) -> Result<Measured, String> {
    start_large_databases(testbed)?;
    let rounds = testbed.settings.rounds.min(RESTARTS_MAX);
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| restart_seconds(&mut testbed.million_keys.as_mut().ok_or("not loaded")?.0),
        |testbed| restart_seconds(&mut testbed.million_keys.as_mut().ok_or("not loaded")?.1),
    );
    testbed.million_keys = None;
    let note = format!("{} keys", format_figure(million_keys(testbed) as f64));
    Ok(Measured { rounds: rounds?, note })
}

/// Kills all nodes, starts them, and returns the seconds until a write succeeds.
fn restart_seconds(cluster: &mut dyn DatabaseCluster) -> Result<f64, String> {
    cluster.kill_all();
    let begun = Instant::now();
    cluster.start()?;
    wait_for("a write", READY, || cluster.write_once())?;
    let seconds = begun.elapsed().as_secs_f64();
    cluster.leader()?;
    Ok(seconds)
}
