//! Rows about one lock for which many clients contend.

use std::rc::Rc;

use kvdb::bench::{CALL_MAX, Plan, Report};

use super::row::{Measured, Row};
use crate::clients::coordination::{Contender, Grants};
use crate::clients::etcd_grpc::{Channels, EtcdContender};
use crate::clients::kvdb_http::VALUES;
use crate::databases::DatabaseCluster as _;
use crate::load::run_load;
use crate::settings::CLIENTS;
use crate::stats::Direction;
use crate::testbed::Testbed;

const FEW_CONTENDERS: usize = 8;
/// Counts the clients' requests, and those that the node sends for a waiting client.
const FORWARDS: &str = "kvdb_http_forwards_total";

pub(super) const GRANTS: Row = Row {
    name: "lock-etcd",
    what: "grants of one lock to 64 contenders, each of which releases it at once",
    peer: "etcd gRPC: its Lock service, with one lease for each contender",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 2.5,
    measure: grants,
};

pub(super) const REQUESTS: Row = Row {
    name: "lock-requests",
    what: "requests that reach the leader for each grant, with 64 contenders at a follower",
    peer: "KVdb: with 8 contenders",
    unit: "requests",
    direction: Direction::AtMost,
    // Equal, except that a contender that finds the lock free needs one request less.
    target: 1.05,
    measure: requests,
};

fn grants(testbed: &mut Testbed) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    Ok(testbed.measure_rounds(rounds, our_grants, etcd_grants)?.into())
}

fn requests(testbed: &mut Testbed) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| requests_per_grant(testbed, CLIENTS),
        |testbed| requests_per_grant(testbed, FEW_CONTENDERS),
    )?;
    Ok(rounds.into())
}

/// Returns the report, and the number of grants with those of the warm-up.
fn contend(plan: &Plan, urls: &[String]) -> Result<(Report, u64), String> {
    let grants = Rc::new(Grants::default());
    let report = run_load(plan, async |index| {
        Contender::connect(urls, index, VALUES, Rc::clone(&grants)).await
    })?;
    Ok((report, grants.count.get()))
}

/// Unlike [`Report::per_second`], this omits the time in which the last line drains, which would favour the faster system.
fn rate(plan: &Plan, report: &Report) -> f64 {
    report.done as f64 / plan.duration.as_secs_f64()
}

fn our_grants(testbed: &mut Testbed) -> Result<f64, String> {
    let (plan, urls) = (testbed.settings.closed(CLIENTS), testbed.kvdb()?.leader_url()?);
    Ok(rate(&plan, &contend(&plan, &urls)?.0))
}

fn etcd_grants(testbed: &mut Testbed) -> Result<f64, String> {
    let plan = testbed.settings.closed(CLIENTS);
    let channels = Channels::new(testbed.etcd()?.leader_url()?, plan.clients);
    // The leases outlast the run, so etcd pays for no renewals.
    let ttl = plan.warmup + plan.duration + CALL_MAX;
    let report = run_load(&plan, async |index| EtcdContender::new(channels.of(index)?, ttl).await)?;
    Ok(rate(&plan, &report))
}

fn requests_per_grant(testbed: &mut Testbed, contenders: usize) -> Result<f64, String> {
    let (plan, runtime) = (testbed.settings.closed(contenders), testbed.runtime.handle().clone());
    let ours = testbed.kvdb()?;
    let leader = ours.leader_id()?;
    let follower = *ours.cluster.others(leader).first().ok_or("there is no follower")?;
    let forwards = || runtime.block_on(ours.cluster.metric(follower, FORWARDS)).unwrap_or(0);
    let before = forwards();
    let (_, grants) = contend(&plan, &ours.cluster.urls(&[follower]))?;
    let requests = forwards().saturating_sub(before);
    if requests < 2 * grants {
        return Err(format!("{FORWARDS} has missed requests: {requests} for {grants} grants"));
    }
    Ok(requests as f64 / grants as f64)
}
