//! The row about the built-in queue after a million jobs.

use cluster_tests::launch::Launch;

use super::row::{Measured, Row};
use crate::clients::coordination::{PAYLOAD, Worker};
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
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

pub(super) const AGED: Row = Row {
    name: "queue-million",
    what: "push, take and acknowledge a job of the built-in queue after a million jobs, 64 clients",
    peer: "KVdb: a fresh queue",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 0.8,
    measure,
};

fn measure(testbed: &mut Testbed) -> Result<Measured, String> {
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
