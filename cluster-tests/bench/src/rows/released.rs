//! Rows that compare this version with the released one. Machines differ more than versions do.

use std::path::{Path, PathBuf};

use cluster_tests::launch::Launch;
use cluster_tests::process;
use cluster_tests::tools::released_binary;
use kvdb::cli::bench::generator::Plan;

use super::rates::check_accounts;
use super::row::{Measure, Measured, Row};
use crate::clients::Operation;
use crate::clients::kvdb_http::BANK;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::{DatabaseCluster as _, Dataset};
use crate::load::{run_kvdb_load, run_kvdb_streams};
use crate::settings::{CLIENTS, KEYS, Settings};
use crate::stats::Direction::AtLeast;
use crate::testbed::{Nodes, Testbed};

pub(super) const PUT: Row = row("put-released", "PUT of 256 bytes, 64 clients", |testbed| {
    against_released(testbed, Operation::Put(KEYS))
});
pub(super) const TRANSFER: Row = row("transfer-released", "the transfer, 64 clients", |testbed| {
    against_released(testbed, Operation::Transfer(KEYS))
});
pub(super) const GET: Row =
    row("get-released", "linearizable GET, 64 clients, on the leader", |testbed| {
        against_released(testbed, Operation::Get(KEYS))
    });
pub(super) const ONE_NODE: Row = row(
    "one-node-released",
    "the transfer on one node alone, pipelined: 64 clients with 4 in flight each",
    one_node,
);

pub(super) const fn row(name: &'static str, what: &'static str, measure: Measure) -> Row {
    let peer = "KVdb: the previous release";
    Row { name, what, peer, unit: "1/s", direction: AtLeast, target: 1.0, measure }
}

pub(super) fn binary() -> Result<PathBuf, String> {
    Ok(released_binary().ok_or("`.ci/build.sh previous release` has built no binary")?)
}

/// Returns the number of rounds, and the plan of each. Versions differ by a few percent and loads by twenty, however long they are:
/// many short rounds tell more.
pub(super) fn short_rounds(settings: &Settings, clients: usize) -> (usize, Plan) {
    let (parts, whole) = (settings.scaled(5, 1), settings.closed(clients));
    let plan = Plan { warmup: whole.warmup / parts, duration: whole.duration / parts, ..whole };
    (settings.rounds * parts as usize, plan)
}

fn against_released(testbed: &mut Testbed, operation: Operation) -> Result<Measured, String> {
    let (rounds, plan) = short_rounds(&testbed.settings, CLIENTS);
    testbed.released()?;
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| Ok(testbed.load_kvdb(&plan, operation, Nodes::Leader)?.per_second()),
        |testbed| {
            let (urls, seed) = (testbed.released()?.leader_url()?, testbed.seed());
            Ok(run_kvdb_load(&plan, &urls, seed, operation)?.per_second())
        },
    )?;
    Ok(rounds.into())
}

/// Three nodes keep two cores busy anyway. Only one node alone shows whether its threads wait for each other.
fn one_node(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let start = |name, binary: &Path| {
        let mut node = testbed.start_kvdb(name, &Launch::of(1).binary(binary))?;
        node.insert(&Dataset::accounts(BANK, KEYS)).map(|()| node)
    };
    let (mut ours, mut theirs) =
        (start("alone", &process::binary())?, start("released", &binary()?)?);
    let (rounds, plan) = short_rounds(&testbed.settings, CLIENTS);
    let rate = |testbed: &mut Testbed, node: &KvdbCluster| {
        Ok(run_kvdb_streams(&plan, 4, &node.urls(), testbed.seed(), Operation::Transfer(KEYS))?
            .per_second())
    };
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| rate(testbed, &ours),
        |testbed| rate(testbed, &theirs),
    )?;
    check_accounts(&mut ours, KEYS)?;
    check_accounts(&mut theirs, KEYS)?;
    Ok(rounds.into())
}
