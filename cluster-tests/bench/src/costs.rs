//! Measures what one write costs KVdb: commits, messages between nodes, bytes and processor time.
//!
//! There is no other database to compare with and no target: the figures say where the time of a command
//! goes, and how much batching saves. Each node counts its log syncs and messages under `/metrics`; the
//! kernel counts bytes on disk and processor time of each process.
//!
//! Invariants:
//! - A measurement counts only if the same node leads from its begin to its end.
//! - There is no warm-up within a measurement: the report counts exactly the calls that are in the counters.

use std::time::Duration;

use kvdb::bench::Plan;

use crate::clients::{KEY_BYTES, Operation, VALUE_BYTES};
use crate::databases::DatabaseCluster;
use crate::databases::kvdb::KvdbCluster;
use crate::machine;
use crate::progress::print_progress;
use crate::results::{Cost, Usage};
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::{Nodes, Testbed};

/// Bytes of an account's key and of its balance, which begins with seven digits.
const ACCOUNT_BYTES: usize = KEY_BYTES + 7;
/// Maximum time for a node to answer a request for its metrics.
const METRICS: Duration = Duration::from_secs(5);
/// Number of times that a failed measurement is tried.
const ATTEMPTS: usize = 3;

/// A load whose cost is measured.
struct Load {
    name: &'static str,
    clients: usize,
    operation: Operation,
    /// Bytes of keys and values that one command writes.
    user_bytes: usize,
}

const LOADS: [Load; 3] = [
    put("PUT, 1 client", 1),
    put("PUT, 64 clients", CLIENTS),
    Load {
        name: "transfer, 64 clients",
        clients: CLIENTS,
        operation: Operation::Transfer(KEYS),
        user_bytes: 2 * ACCOUNT_BYTES,
    },
];

const fn put(name: &'static str, clients: usize) -> Load {
    Load { name, clients, operation: Operation::Put(KEYS), user_bytes: KEY_BYTES + VALUE_BYTES }
}

/// Measures the cost of each load.
pub fn costs(testbed: &mut Testbed) -> Result<Vec<Cost>, String> {
    LOADS.iter().map(|load| median_cost(testbed, load)).collect()
}

/// Returns the round with the median throughput, so that its figures are consistent with each other.
fn median_cost(testbed: &mut Testbed, load: &Load) -> Result<Cost, String> {
    let rounds = (0..testbed.settings.rounds).map(|_| retry(|| cost(testbed, load)));
    let mut rounds = rounds.collect::<Result<Vec<_>, _>>()?;
    rounds.sort_by(|a, b| (a.commands / a.seconds).total_cmp(&(b.commands / b.seconds)));
    let middle = rounds.len() / 2;
    rounds.into_iter().nth(middle).ok_or_else(|| "no round was measured".to_owned())
}

fn retry(mut measure: impl FnMut() -> Result<Cost, String>) -> Result<Cost, String> {
    let mut last = String::new();
    for _ in 0..ATTEMPTS {
        match measure() {
            Ok(cost) => return Ok(cost),
            Err(reason) => {
                print_progress(&format!("   the measurement is repeated: {reason}"));
                last = reason;
            }
        }
    }
    Err(last)
}

fn cost(testbed: &mut Testbed, load: &Load) -> Result<Cost, String> {
    let plan = testbed.settings.closed(load.clients);
    testbed.load_kvdb(&Plan { duration: plan.warmup, ..plan }, load.operation, Nodes::Leader)?;
    let mut cost = Cost::default();
    let (_, noise) = testbed.measure_with_noise(&mut |testbed| {
        cost = measure(testbed, load, &Plan { warmup: Duration::ZERO, ..plan })?;
        Ok(cost.seconds)
    })?;
    cost.other_cores = noise.other_cores;
    print_progress(&format!("   {}", cost.line()));
    Ok(cost)
}

fn measure(testbed: &mut Testbed, load: &Load, plan: &Plan) -> Result<Cost, String> {
    let own = std::process::id();
    let (leader, before) = read_usage(testbed.kvdb()?)?;
    let generator = machine::cpu_seconds(own);
    let report = testbed.load_kvdb(plan, load.operation, Nodes::Leader)?;
    let generator_cpu = machine::cpu_seconds(own) - generator;
    let (now_leads, after) = read_usage(testbed.kvdb()?)?;
    if now_leads != leader {
        return Err("another node leads now".to_owned());
    }
    let mut nodes: Vec<Usage> = after.iter().zip(before).map(|(a, b)| a.since(b)).collect();
    nodes.rotate_left(leader);
    Ok(Cost {
        name: load.name.to_owned(),
        commands: report.done as f64,
        seconds: report.elapsed.as_secs_f64(),
        user_bytes: report.done as f64 * load.user_bytes as f64,
        nodes,
        generator_cpu,
        other_cores: 0.0,
    })
}

/// Returns the index of the leader and the usage of each node until now.
fn read_usage(ours: &mut KvdbCluster) -> Result<(usize, Vec<Usage>), String> {
    let leader = ours.leader()?;
    let nodes = ours.urls().into_iter().zip(ours.pids());
    let used = nodes.map(|(url, pid)| {
        let metrics = ours.get(&format!("{url}/metrics"), METRICS)?;
        let of = |name| counter(&metrics, name);
        Ok(Usage {
            syncs: of("kvdb_raft_log_syncs")?,
            messages: of("kvdb_raft_peer_messages")?,
            message_bytes: of("kvdb_raft_peer_bytes")?,
            disk_bytes: machine::written_bytes(pid),
            cpu: machine::cpu_seconds(pid),
        })
    });
    Ok((leader, used.collect::<Result<_, String>>()?))
}

/// Reads a counter without labels from Prometheus' text format.
fn counter(metrics: &str, name: &str) -> Result<f64, String> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.trim().parse().ok()).ok_or_else(|| format!("no metric `{name}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_is_found_by_its_full_name() {
        let text = "# TYPE a_b counter\na_bytes 7\na_b{x=\"1\"} 3\na_b 12\n";
        assert_eq!(counter(text, "a_b"), Ok(12.0));
        assert_eq!(counter(text, "a_bytes"), Ok(7.0));
        assert!(counter(text, "a_by").unwrap_err().contains("a_by"));
    }

    #[test]
    fn usage_is_the_difference_of_two_readings() {
        let usage = |x: f64| Usage {
            syncs: x,
            messages: 2.0 * x,
            message_bytes: 3.0 * x,
            disk_bytes: 4.0 * x,
            cpu: 5.0 * x,
        };
        assert_eq!(usage(7.0).since(usage(4.0)), usage(3.0));
    }

    #[test]
    fn failed_measurement_is_repeated_a_limited_number_of_times() {
        let mut looks = 0;
        let once = retry(|| {
            looks += 1;
            if looks == 1 { Err("an election".to_owned()) } else { Ok(Cost::default()) }
        });
        assert_eq!((once, looks), (Ok(Cost::default()), 2));
        assert_eq!(retry(|| Err("no".to_owned())), Err("no".to_owned()));
    }
}
