//! The row about one lock for which many clients contend.

use std::rc::Rc;

use kvdb::cli::bench::generator::{CALL_MAX, Plan, Report};

use super::row::{Measured, Row};
use crate::clients::coordination::{Contender, Grants};
use crate::clients::etcd_grpc::{Channels, EtcdContender};
use crate::clients::kvdb_http::VALUES;
use crate::databases::DatabaseCluster as _;
use crate::load::run_load;
use crate::settings::CLIENTS;
use crate::stats::Direction;
use crate::testbed::Testbed;

pub(super) const GRANTS: Row = Row {
    name: "lock-etcd",
    what: "grants of one lock to 64 contenders, each of which releases it at once",
    peer: "etcd gRPC: its Lock service, with one lease for each contender",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 2.5,
    measure: grants,
};

fn grants(testbed: &mut Testbed) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    Ok(testbed.measure_rounds(rounds, our_grants, etcd_grants)?.into())
}

/// Unlike [`Report::per_second`], this omits the time in which the last line drains, which would favour the faster system.
fn rate(plan: &Plan, report: &Report) -> f64 {
    report.done as f64 / plan.duration.as_secs_f64()
}

fn our_grants(testbed: &mut Testbed) -> Result<f64, String> {
    let (plan, urls) = (testbed.settings.closed(CLIENTS), testbed.kvdb()?.leader_url()?);
    let grants = Rc::new(Grants::default());
    let report = run_load(&plan, async |index| {
        Contender::connect(&urls, index, VALUES, Rc::clone(&grants)).await
    })?;
    Ok(rate(&plan, &report))
}

fn etcd_grants(testbed: &mut Testbed) -> Result<f64, String> {
    let plan = testbed.settings.closed(CLIENTS);
    let channels = Channels::new(testbed.etcd()?.leader_url()?, plan.clients);
    // The leases outlast the run, so etcd pays for no renewals.
    let ttl = plan.warmup + plan.duration + CALL_MAX;
    let report = run_load(&plan, async |index| EtcdContender::new(channels.of(index)?, ttl).await)?;
    Ok(rate(&plan, &report))
}
