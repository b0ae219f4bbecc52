//! Rows about writes as applications send them: with an idempotency key, or through a load balancer.

use cluster_tests::launch::Launch;

use super::rates::check_accounts;
use super::row::Measured;
use crate::clients::Operation;
use crate::clients::kvdb_http::BANK;
use crate::databases::{DatabaseCluster as _, Dataset};
use crate::load::run_kvdb_load;
use crate::settings::{CLIENTS, KEYS};
use crate::stats::format_figure;
use crate::testbed::{Nodes, Testbed};

pub(super) fn idempotent(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    let mut records = 0;
    while records < testbed.settings.scaled(1_000_000, 1) {
        records += testbed.load_kvdb_stream(&plan, Operation::PutOnce(KEYS))?.done;
    }
    testbed.kvdb()?.settle()?;
    let rate = |operation| {
        move |testbed: &mut Testbed| {
            Ok(testbed.load_kvdb(&plan, operation, Nodes::Leader)?.per_second())
        }
    };
    let rounds = testbed.measure_rounds(
        rounds,
        rate(Operation::PutOnce(KEYS)),
        rate(Operation::Put(KEYS)),
    )?;
    testbed.clear();
    Ok(Measured {
        rounds,
        note: format!("the bucket had {} records before", format_figure(records as f64)),
    })
}

pub(super) fn transfer_spread(testbed: &mut Testbed) -> Result<Measured, String> {
    let mut ours =
        testbed.start_kvdb("spread", &Launch::of(3).flag("--script-routing", "forward"))?;
    ours.insert(&Dataset::accounts(BANK, KEYS))?;
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    let rate = |urls: Vec<String>| {
        move |testbed: &mut Testbed| {
            Ok(run_kvdb_load(&plan, &urls, testbed.seed(), Operation::Transfer(KEYS))?.per_second())
        }
    };
    let rounds = testbed.measure_rounds(rounds, rate(ours.urls()), rate(ours.leader_url()?))?;
    check_accounts(&mut ours, KEYS)?;
    Ok(rounds.into())
}
