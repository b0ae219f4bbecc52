//! Rows with many calls in one request: 64 clients with 40 calls in flight each.

use super::rates::check_sum_of;
use super::row::Measured;
use crate::clients::Operation;
use crate::clients::kvdb_http::BANK;
use crate::databases::{DatabaseCluster as _, Dataset};
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::{Nodes, Testbed};

/// Number of accounts, as in the transfer benchmark that others publish.
const ACCOUNTS: u64 = 100_000;
const TRANSFER: Operation = Operation::Transfer(ACCOUNTS);
/// `paired.py` reads the same files, so that `make bench-loop` measures the same calls.
const SCRIPTS: [(&str, &str); 6] = [
    ("util", include_str!("../../scripts/util.lua")),
    ("fill", include_str!("../../scripts/fill.lua")),
    ("library", include_str!("../../scripts/library.lua")),
    ("record", include_str!("../../scripts/record.lua")),
    ("reads", include_str!("../../scripts/reads.lua")),
    ("loop", include_str!("../../scripts/loop.lua")),
];

fn stream(testbed: &mut Testbed, operation: Operation) -> Result<f64, String> {
    let plan = testbed.settings.closed(CLIENTS);
    Ok(testbed.load_kvdb_stream(&plan, operation)?.per_second())
}

/// Compares many calls in a request with one.
pub(super) fn transfer(testbed: &mut Testbed) -> Result<Measured, String> {
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    let operation = Operation::Transfer(KEYS);
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| stream(testbed, operation),
        |testbed| Ok(testbed.load_kvdb(&plan, operation, Nodes::Leader)?.per_second()),
    )?;
    Ok(rounds.into())
}

pub(super) fn transfer_valkey(testbed: &mut Testbed) -> Result<Measured, String> {
    let accounts = Dataset::accounts(BANK, ACCOUNTS);
    testbed.kvdb()?.insert(&accounts)?;
    testbed.valkey()?.insert(&accounts)?;
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| stream(testbed, TRANSFER),
        |testbed| testbed.valkey_stream_rate(&plan, TRANSFER),
    )?;
    check_sum_of(testbed, ACCOUNTS)?;
    Ok(rounds.into())
}

/// Compares one of [`SCRIPTS`] with Valkey's function of the same name.
pub(super) fn script(testbed: &mut Testbed, name: &'static str) -> Result<Measured, String> {
    let ours = testbed.kvdb()?;
    for (script, source) in SCRIPTS {
        ours.put_script(BANK, script, source)?;
    }
    let template = ours.call("POST", &format!("/{BANK}/scripts/fill"))?.text();
    testbed.valkey()?.load_functions(&template)?;
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| stream(testbed, Operation::Script(name, KEYS)),
        |testbed| testbed.valkey_stream_rate(&plan, Operation::Script(name, KEYS)),
    )?;
    Ok(rounds.into())
}
