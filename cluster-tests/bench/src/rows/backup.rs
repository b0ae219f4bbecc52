//! Measures the throughput of the leader while it gives out a backup of its whole state.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::process::binary;

use super::rejoin::{FullCluster, measure_puts};
use super::row::{Measured, Row};
use crate::machine::resident_bytes;
use crate::stats::{Direction, Round, format_figure};
use crate::testbed::Testbed;

const MIB: f64 = (1 << 20) as f64;

pub(super) const BACKUP: Row = Row {
    name: "backup",
    what: "PUT on the leader while it streams a backup of 1 GiB, 64 clients",
    peer: "KVdb: before that",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 0.85,
    measure: backup,
};

fn backup(testbed: &mut Testbed) -> Result<Measured, String> {
    let FullCluster { mut ours, leader, mebibytes } =
        FullCluster::start(testbed, "backup", &Launch::of(3))?;
    let least = testbed.settings.duration;
    let (before, noise) = testbed.measure_with_noise(&mut |testbed| {
        measure_puts(testbed, &ours, leader, least, |_| Ok(true))
    })?;
    let pid = ours.cluster.process(leader).pid();
    let memory = resident_bytes(pid);
    let store = testbed.run_dir.create("backups")?;
    let begun = Instant::now();
    let mut copy = Command::new(binary())
        .args(["backup", "create"])
        .arg(&store)
        .env("KVDB_URL", ours.cluster.url(leader))
        .env("KVDB_ADMIN_KEY", ADMIN_KEY)
        .stdout(Stdio::null())
        .spawn()
        .map_err(|error| format!("the backup: {error}"))?;
    let mut most = memory;
    let (meanwhile, noise_too) = testbed.measure_with_noise(&mut |testbed| {
        measure_puts(testbed, &ours, leader, Duration::ZERO, |_| {
            most = most.max(resident_bytes(pid));
            let ended = copy.try_wait().map_err(|error| format!("the backup: {error}"))?;
            match ended {
                Some(status) if !status.success() => Err(format!("the backup failed: {status}")),
                ended => Ok(ended.is_some()),
            }
        })
    })?;
    let note = format!(
        "{mebibytes} MiB of values, copied within {} s; the leader took up to {} MiB more memory",
        format_figure(begun.elapsed().as_secs_f64()),
        format_figure((most - memory) / MIB)
    );
    let round = Round { ours: meanwhile, peer: before, noise: noise.with(noise_too) };
    Ok(Measured { rounds: vec![round], note })
}
