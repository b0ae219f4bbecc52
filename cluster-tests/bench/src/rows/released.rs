//! Rows that compare this version with the released one. Machines differ more than versions do.

use kvdb::bench::Plan;

use super::row::Measured;
use crate::clients::Operation;
use crate::databases::DatabaseCluster as _;
use crate::load::run_kvdb_load;
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::{Nodes, Testbed};

fn against_released(testbed: &mut Testbed, operation: Operation) -> Result<Measured, String> {
    // Versions differ by a few percent and loads by twenty, however long they are: many short rounds tell more.
    let (parts, whole) = (testbed.settings.scaled(5, 1), testbed.settings.closed(CLIENTS));
    let plan = Plan { warmup: whole.warmup / parts, duration: whole.duration / parts, ..whole };
    let rounds = testbed.settings.rounds * parts as usize;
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

pub(super) fn put(testbed: &mut Testbed) -> Result<Measured, String> {
    against_released(testbed, Operation::Put(KEYS))
}

pub(super) fn transfer(testbed: &mut Testbed) -> Result<Measured, String> {
    against_released(testbed, Operation::Transfer(KEYS))
}

pub(super) fn get(testbed: &mut Testbed) -> Result<Measured, String> {
    against_released(testbed, Operation::Get(KEYS))
}
