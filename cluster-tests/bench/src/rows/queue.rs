//! Rows that compare the built-in queue with other systems.

use cluster_tests::wait::holds;

use super::row::{Measured, Row};
use crate::clients::coordination::Worker;
use crate::clients::kvdb_http::VALUES;
use crate::clients::valkey_queue::{ValkeyWorker, work_in_turn};
use crate::databases::DatabaseCluster as _;
use crate::databases::postgres::PostgresServers;
use crate::load::run_load;
use crate::settings::CLIENTS;
use crate::stats::Direction;
use crate::testbed::Testbed;

pub(super) const POSTGRES: Row = Row {
    name: "queue-postgres",
    what: "push, take and acknowledge a job of the built-in queue, in three synced steps; 64 clients",
    peer: "PostgreSQL: a table with `SKIP LOCKED`, two standbys, `ANY 1`, prepared statements",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 1.8,
    measure: against_postgres,
};

pub(super) const VALKEY: Row = Row {
    name: "queue-valkey",
    what: "the same jobs",
    peer: "Valkey: a stream with a consumer group, two replicas, appendfsync always, WAITAOF 1 1; its best client setup",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 0.9,
    measure: against_valkey,
};

fn against_postgres(testbed: &mut Testbed) -> Result<Measured, String> {
    let postgres = PostgresServers::start(&testbed.run_dir.create("postgres-queue")?)?;
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    Ok(testbed.measure_rounds(rounds, our_jobs, |_| postgres.jobs(&plan))?.into())
}

fn against_valkey(testbed: &mut Testbed) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    Ok(testbed.measure_rounds(rounds, our_jobs, valkey_jobs)?.into())
}

/// Passes jobs through a new queue, checks that none is left, and returns their number per second.
fn our_jobs(testbed: &mut Testbed) -> Result<f64, String> {
    let (plan, queue) = (testbed.settings.closed(CLIENTS), format!("jobs-{}", testbed.seed()));
    let ours = testbed.kvdb()?;
    let urls = ours.leader_url()?;
    let report =
        run_load(&plan, async |index| Worker::connect(&urls, index, VALUES, &queue).await)?;
    let left = ours.call("GET", &format!("/{VALUES}/?prefix={queue}@queue:&limit=3"))?.text();
    holds(left.trim().is_empty(), || format!("the queue still has keys: {left}"))?;
    Ok(report.per_second())
}

/// Valkey's best rate of jobs, with the usual generator or a minimal client.
fn valkey_jobs(testbed: &mut Testbed) -> Result<f64, String> {
    let plan = testbed.settings.closed(CLIENTS);
    let minimal = testbed
        .best_of_valkey(|valkey, _| valkey.with_queue(|| work_in_turn(&plan, valkey.address())))?;
    let usual = testbed.best_of_valkey(|valkey, _| {
        let connect = async |index| ValkeyWorker::connect(valkey.address(), index).await;
        let report = valkey.with_queue(|| run_load(&plan, connect))?;
        // The last workers can stall for seconds after the run's end, which must not count.
        Ok(report.done as f64 / plan.duration.as_secs_f64())
    })?;
    Ok(minimal.max(usual))
}
