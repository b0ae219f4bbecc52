//! Measures whether the memory of `kvdb load` grows with the size of its file.

use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use cluster_tests::process::binary;
use cluster_tests::wait::holds;

use super::row::Measured;
use crate::databases::wait_for;
use crate::machine::peak_resident_bytes;
use crate::processes::Process;
use crate::stats::format_figure;
use crate::testbed::Testbed;

const PATIENCE: Duration = Duration::from_secs(300);

pub(super) fn load_memory(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let (rows, dir) =
        (testbed.settings.scaled(1_000_000, 200_000), testbed.run_dir.create("load")?);
    let mut ours = testbed.start_kvdb("load", &Launch::of(3))?;
    let (leader, seconds) = (ours.leader_id()?, std::cell::Cell::new(0.0));
    let mebibytes = |testbed: &mut Testbed, count: u64| {
        let (bucket, file) = (format!("load{}", testbed.seed()), dir.join("rows.csv"));
        let csv = (0..count)
            .fold("key,value\n".to_owned(), |text, n| text + &format!("row{n},{n:0100}\n"));
        std::fs::write(&file, csv).map_err(|error| format!("{}: {error}", file.display()))?;
        testbed.runtime.block_on(ours.cluster.create_bucket(leader, &bucket, ""));
        let args: &[&str] =
            &["load", &bucket, &file.to_string_lossy(), "--url", ours.cluster.url(leader)];
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        let mut load = Process::start(&binary(), args, dir.join("log"))?;
        let (mut peak, begun) = (0.0, Instant::now());
        wait_for("kvdb load", PATIENCE, || {
            peak = peak_resident_bytes(load.pid()).max(peak);
            holds(!load.is_running(), || "it runs".to_owned())
        })?;
        seconds.set(begun.elapsed().as_secs_f64().max(seconds.get()));
        let stored =
            testbed.runtime.block_on(ours.cluster.try_digest(leader))?.bucket(&bucket).keys;
        holds(stored == count, || load.last_log_line()).map(|()| peak / f64::from(1 << 20))
    };
    let rounds = testbed.measure_rounds(
        1,
        |testbed| mebibytes(testbed, rows),
        |testbed| mebibytes(testbed, rows / 10),
    )?;
    Ok(Measured {
        rounds,
        note: format!("{} rows in {} s", format_figure(rows as f64), format_figure(seconds.get())),
    })
}
