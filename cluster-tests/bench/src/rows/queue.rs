//! Rows about the built-in queue: against other systems, and after a million jobs.

use cluster_tests::launch::Launch;
use cluster_tests::wait::holds;

use super::row::{Measured, Row};
use crate::clients::coordination::{PAYLOAD, Worker};
use crate::clients::kvdb_http::VALUES;
use crate::clients::valkey_queue::{ValkeyWorker, work_in_turn};
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::postgres::PostgresServers;
use crate::load::run_load;
use crate::progress::print_progress;
use crate::settings::CLIENTS;
use crate::stats::{Direction, format_figure};
use crate::testbed::Testbed;

/// Jobs that one call of [`AGE`] pushes. More would be slower: each take passes the rows that the call has deleted.
const BATCH: u64 = 100;

/// Moves each job one step: a row that is written and deleted in the same call would leave no tombstone.
const AGE: &str = r#"
kvdb.strict()
local queue = require("@kvdb/queue")
local finished, receipts = kvdb.json.get("receipts") or {}, {}
for _, receipt in finished do queue.ack("jobs", receipt) end
local job = queue.take("jobs")
while job do
  table.insert(receipts, job.receipt)
  job = queue.take("jobs")
end
kvdb.json.set("receipts", receipts)
for _ = 1, tonumber(kvdb.var.count) do queue.push("jobs", PAYLOAD) end
kvdb.print(#finished)
"#;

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

pub(super) const AGED: Row = Row {
    name: "queue-million",
    what: "push, take and acknowledge a job of the built-in queue after a million jobs, 64 clients",
    peer: "KVdb: a fresh queue",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 0.8,
    measure: aged,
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

fn aged(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    // One node: replication would hide part of the difference.
    let mut ours = testbed.start_kvdb("queue", &Launch::of(1))?;
    testbed.runtime.block_on(async {
        ours.cluster.create_bucket(1, "aged", "").await;
        ours.cluster.create_bucket(1, "fresh", "").await;
        let source = format!("local PAYLOAD = {PAYLOAD:?}{AGE}");
        ours.cluster.put_script(1, "aged", "age", &source).await;
    });
    let jobs = testbed.settings.scaled(1_000_000, 50_000);
    age(&mut ours, jobs)?;
    ours.settle()?;
    let (urls, settings) = (ours.leader_url()?, testbed.settings);
    let rate = |bucket: &str, queue: &str| -> Result<f64, String> {
        let report = run_load(&settings.closed(CLIENTS), async |index| {
            Worker::connect(&urls, index, bucket, queue).await
        })?;
        Ok(report.per_second())
    };
    let rounds = testbed.measure_rounds(
        settings.rounds,
        |_| rate("aged", "jobs"),
        // A new queue for each round, because the load ages it.
        |testbed| rate("fresh", &format!("jobs-{}", testbed.seed())),
    )?;
    Ok(Measured { rounds, note: format!("after {} jobs", format_figure(jobs as f64)) })
}

/// Passes jobs through the queue, and leaves it empty.
fn age(ours: &mut KvdbCluster, jobs: u64) -> Result<(), String> {
    print_progress(&format!("   passing {jobs} jobs through the queue"));
    let mut finished = 0;
    // The last two calls take and acknowledge the last batch.
    for count in (0..jobs / BATCH).map(|_| BATCH).chain([0, 0]) {
        let text = ours.call("POST", &format!("/aged/scripts/age?count={count}"))?.text();
        finished += text.parse::<u64>().map_err(|_| format!("no number of jobs: {text}"))?;
    }
    if finished == jobs { Ok(()) } else { Err(format!("{finished} of {jobs} jobs were finished")) }
}
